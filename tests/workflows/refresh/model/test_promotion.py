"""The loop around the training: the verdict, the pointer, the deploy hook, rollback and retention.

The training itself is replaced by one that writes a model and a chosen evaluation; `test_seven_nights` has a real one.
"""

from __future__ import annotations

import itertools
import json
import os
import shutil
import struct
import sys
from collections import Counter
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest
import yaml

from rayflow.config import load_config
from rayflow.config.refresh import GateOptions, PromoteOptions, RefreshConfig, RetentionOptions
from rayflow.core.rows import Responses
from rayflow.errors import ArtifactError, ConfigError, DataError
from rayflow.evaluation.drift import Drift
from rayflow.evaluation.limits import guard_rates
from rayflow.evaluation.verdict import model_verdict
from rayflow.pipeline.verdict.decision import BenchmarkChange
from rayflow.pipeline.verdict.record import Opinion, StoredVerdict, write_verdict
from rayflow.rewards.base import RewardNeeds
from rayflow.rewards.guards import Guards
from rayflow.storage.files import write_json
from rayflow.storage.paths import Place
from rayflow.workflows.refresh import history, night
from rayflow.workflows.refresh.model.deploy import DeployError
from rayflow.workflows.refresh.model.gate import failed_bars, judge_model, standing_objections
from rayflow.workflows.refresh.model.serving import model_in_service, read_pointer
from rayflow.workflows.refresh.model.training import Training
from rayflow.workflows.refresh.operations import deploy_model, promote_model, rollback_model, rollback_table
from tests.evaluation.test_verdict import comparison, stored
from tests.readme import GUIDES, ROOT, block
from tests.workflows.refresh.conftest import DAYS
from tests.workflows.refresh.test_recovery import KIND_WORDS, Daily


def opinion(win_rate: float, **more: Any) -> Opinion:
    figures = {"tie_rate": 0.0, "num_prompts": 50, "confidence": 0.95, "num_resamples": 500}
    figures |= {"policy_reward": 1.0, "baseline_reward": 1.0, "policy_tokens": 2.0, "baseline_tokens": 2.0}
    return Opinion(win_rate=win_rate, low=win_rate - 0.1, high=win_rate + 0.1, **figures | more)


def verdict(win_rate: float, broken: dict | None = None, fallen: tuple = (), **more: Any) -> StoredVerdict:
    wins = [float(i < round(100 * win_rate)) for i in range(100)]
    falls = [f"Benchmark {name} fell." for name in fallen]
    decided = model_verdict([comparison(wins, [0.5] * 100)], broken or {}, falls)
    return stored(decided, stamp="scripted", **{"training": opinion(win_rate)} | more)


def write_model(directory: Place, name: str, base: str | None = None) -> None:
    """The least that passes for a model, or with `base` for an adapter."""
    directory.mkdir(parents=True, exist_ok=True)
    header = json.dumps({"w": {"dtype": "U8", "shape": [1], "data_offsets": [0, 1]}}).encode()
    weights = "model.safetensors" if base is None else "adapter_model.safetensors"
    (directory / weights).write_bytes(struct.pack("<Q", len(header)) + header + b"\0")
    (directory / "vocab.txt").write_text(name)
    if base is None:
        (directory / "config.json").write_text("{}")
    else:
        (directory / "adapter_config.json").write_text(json.dumps({"base_model_name_or_path": base}))


class Loop(Daily):
    """Nights with `refresh.promote`. The hook notes what it deploys, and fails while the file `down` exists."""

    def __init__(self, folder: Path, monkeypatch: pytest.MonkeyPatch) -> None:
        super().__init__(folder)
        self.win_rate, self.trained = 0.8, []
        self.drift, self.broken, self.plans = 0.01, {}, []
        self.original = {}
        self.base: str | None = None
        self.meanwhile: Callable[[], object] = lambda: None
        settings = yaml.safe_load(self.path.read_text())
        self.write(range(9000, 9020))
        settings["prompts"]["evaluation"] = {"path": str(self.prompts.rename(folder / "held-out.jsonl"))}
        hook = f'cd "{folder}"; test ! -e down && echo "$RAYFLOW_MODEL_VERSION" >> deployed'
        settings["refresh"]["promote"] = {"deploy": hook}
        self.path.write_text(yaml.safe_dump(settings))
        loop = self

        class Scripted(Training):
            @property
            def is_done(self) -> bool:
                summary = self.config.root / "summary.json"
                return summary.exists() and json.loads(summary.read_text())["start"] == self.config.model

            def run(self, retry_failed: bool = False) -> None:
                loop.trained.append((self.config.model, self.config.evaluate.baseline_model))
                write_model(self.model, self.config.name, loop.base)
                loop.meanwhile()
                loop.plans.append(self.plan)
                rate = getattr(self.config.train.choose, "first_rate", None) or 1e-5
                lengths = dict.fromkeys(
                    ("start_tokens", "policy_tokens", "start_repetition", "policy_repetition"), 0
                )
                drift = Drift(kl=loop.drift, low=0, high=1, num_prompts=16, **lengths)
                more = {"learning_rate": rate, "original": loop.original, "drift": drift}
                write_verdict(self.config.root, verdict(loop.win_rate, loop.broken, **more))
                write_json(self.config.root / "summary.json", {"start": self.config.model})

        monkeypatch.setattr(night, "Training", Scripted)

    @property
    def version(self) -> int:
        return read_pointer(self.root).version

    def deployed(self) -> list[int]:
        path = self.folder / "deployed"
        return list(map(int, path.read_text().split())) if path.exists() else []

    def policies(self) -> list[int]:
        return sorted(Counter(row["policy"] for row in self.rows()).values())


@pytest.fixture
def loop(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Loop:
    made = Loop(tmp_path, monkeypatch)
    entry = made.night(0, range(20))
    assert (entry.status, entry.model.status, entry.deploy, made.deployed()) == (
        "promoted",
        "promoted",
        "deployed",
        [1],
    )
    made.asked()
    return made


DRIFT, SHRUNK = {"max_drift": "a drift of 3"}, {"min_length_ratio": "responses shrank"}
GUARD = {"max_guard_rise": "more responses fail"}


@pytest.mark.parametrize(
    ("settings", "win_rate", "damage", "reason"),
    [
        ({}, 0.7, {}, None),
        ({}, 0.56, {}, "to confirm. To allow that, set refresh.promote.min_win_rate below 0.5"),
        ({"min_win_rate": 0.45}, 0.56, {}, None),
        ({"min_win_rate": 0.45}, 0.2, {}, "above 45.0%"),
        ({"min_win_rate": 0}, 0.0, {}, None),
        ({"min_win_rate": 0.7}, 0.75, {}, "above 70.0%"),
        ({}, 0.9, {"fallen": ["gsm8k"]}, "gsm8k fell. To allow that, set refresh.promote.max_benchmark_drop"),
        ({"max_benchmark_drop": 0.01}, 0.9, {}, "gsm8k fell from 50.0% to 45.0%"),
        ({"max_benchmark_drop": 0.1}, 0.9, {"fallen": ["gsm8k"]}, None),
        ({"max_benchmark_drop": None}, 0.9, {"fallen": ["gsm8k"]}, None),
        ({"max_length_change": 0.2}, 0.9, {}, "50.0% longer"),
        ({}, 0.9, {"broken": SHRUNK}, "relax evaluate.limits.min_length_ratio"),
        ({"check_collapse": False}, 0.9, {"broken": SHRUNK}, None),
        ({"check_collapse": False}, 0.9, {"broken": DRIFT}, "relax evaluate.limits.max_drift"),
        ({"min_win_rate": 0}, 0.9, {"broken": DRIFT}, "relax evaluate.limits.max_drift"),
        ({"check_collapse": False, "min_win_rate": 0.1}, 0.9, {"broken": DRIFT}, None),
        ({}, 0.9, {"broken": GUARD}, "breaks max_guard_rise"),
        ({"max_guard_rise": None}, 0.9, {"broken": GUARD}, None),
    ],
)
def test_the_users_bars_replace_the_verdicts(settings, win_rate, damage, reason) -> None:
    options = PromoteOptions.model_validate(
        PromoteOptions(**settings).model_dump()
    )  # as a submitted job has them
    gsm8k = BenchmarkChange(name="gsm8k", baseline=0.5, policy=0.45, low=-0.1, high=0.0)
    judged = verdict(win_rate, **damage, training=opinion(win_rate, policy_tokens=3.0), benchmarks=(gsm8k,))
    found = [*standing_objections(judged, options, "evaluate.limits"), *failed_bars(options, judged)]
    assert [reason in each for each in found] == [True] * (reason is not None)


def test_guards_are_counted_from_the_responses() -> None:
    texts = ("Sure.", "The sea is wide and the sea has many ships that sail on it")
    row = Responses(prompt_id="p", prompt="Tell me of the sea.", messages=(), target=None, responses=texts)
    rates = guard_rates([RewardNeeds(guards=Guards())] * 2, (row,))
    assert rates == {"guard: too short": 0.5, "guard: off topic": 0.5}


def test_the_next_night_samples_only_its_new_prompts_from_the_promoted_model(loop: Loop) -> None:
    first = model_in_service(loop.root.root)
    assert loop.night(0).repeated and loop.night(1, []).status == "unchanged"
    assert loop.night(2, range(20, 24)).status == "promoted"
    assert len(loop.asked()) == 4 and loop.policies() == [4, 20]
    assert loop.trained == [("fake", "fake"), (first, first)] and loop.deployed() == [1, 2]
    loop.night(3, [], "refresh.promote.resample=0.25", "refresh.promote.start_from=base")
    assert loop.todo() == {"policy": 6} and loop.policies() == [4, 6, 14]
    assert loop.trained[-1][0] == "fake" != loop.trained[-1][1]


@pytest.mark.slow
def test_a_broken_reward_holds_the_night_back_although_the_model_is_new(
    loop: Loop, monkeypatch: pytest.MonkeyPatch
) -> None:
    with monkeypatch.context() as patch:
        patch.setenv("REWARD_SHIFT", "5")
        entry = loop.night(1, range(20, 24))
    assert (
        entry.status == "held_back" and entry.model is None and "The reward has changed" in entry.reasons[0]
    )
    assert loop.night(2, [], KIND_WORDS).status == "promoted"


def test_a_worse_model_is_held_back_once_and_a_person_can_overrule(loop: Loop) -> None:
    loop.win_rate = 0.12
    entry = loop.night(1, range(20, 24))
    assert (entry.exit_code, entry.table.status, entry.model.status) == (3, "promoted", "held_back")
    assert "wins 12.0%" in entry.reasons[0] and entry.model_version_in_service == 1
    assert loop.night(1).exit_code == 3 and loop.night(2, []).status == "unchanged" and len(loop.trained) == 2
    promote_model(loop.root.root, 2)
    assert loop.version == 2 and loop.deployed() == [1, 2]


def test_held_out_prompts_stay_out_of_the_table(loop: Loop) -> None:
    with (loop.folder / "held-out.jsonl").open("a") as file:
        file.write(json.dumps({"prompt": "tell me all you know about  7."}) + "\n")
    assert loop.night(1, [20, 9000]).table.rows == 20
    assert loop.root.records()[-1].counts["dropped"] == {"in prompts.evaluation": 2}
    assert not [row for row in loop.rows() if row["prompt"].endswith((" 7.", " 9000."))]


def test_a_model_that_was_not_compared_is_held_back_under_any_bar(tmp_path, monkeypatch) -> None:
    run = Loop(tmp_path, monkeypatch).config()
    run.root.mkdir(parents=True)
    write_verdict(run.root, stored(model_verdict([], {}), stamp="scripted"))
    result = judge_model(run, 1, "model", PromoteOptions(min_win_rate=0))
    assert result.status == "held_back" and "not compared" in result.reasons[0]


def test_a_hook_with_a_variable_may_still_hold_no_secret() -> None:
    PromoteOptions(deploy='curl -H "Authorization: Bearer $TOKEN" -d "$RAYFLOW_MODEL" "$URL"')
    with pytest.raises(ValueError, match="contains a secret"):
        PromoteOptions(deploy='curl -d "$RAYFLOW_MODEL" https://hooks.slack.com/services/planted-1234567')


def test_without_promote_a_worse_model_is_reported(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    loop = Loop(tmp_path, monkeypatch)
    loop.win_rate = 0.12
    loop.bring(0, range(4))
    assert loop.run(DAYS[0], "refresh.promote=null", "refresh.train=true") == 0
    (entry,) = history.entries(loop.root)
    assert (
        "worse than its baseline" in loop.said
        and entry.event == "held_back"
        and read_pointer(loop.root) is None
    )


@pytest.mark.slow
def test_a_failed_hook_is_run_again_even_by_a_night_that_fails(loop: Loop) -> None:
    (loop.folder / "down").touch()
    with pytest.raises(DeployError, match="exit code 1"):
        loop.night(1, range(20, 24))
    with pytest.raises(DeployError):
        deploy_model(loop.root.root)
    assert loop.version == 2 and history.entries(loop.root)[-2].event == "failed"
    (loop.folder / "down").unlink()
    with pytest.raises(DataError):
        loop.night(2)
    assert loop.night(1).repeated and loop.deployed() == [1, 2]
    with pytest.raises(DeployError, match="did not finish"):
        loop.night(2, [30], "refresh.promote={deploy: [sleep, 60], deploy_timeout_seconds: 0.05}")
    assert loop.night(2).status == "promoted" and loop.deployed() == [1, 2, 3]


@pytest.mark.slow
def test_a_rollback_deploys_and_the_bad_models_rows_are_sampled_again(loop: Loop) -> None:
    loop.night(1, range(20, 24))
    loop.win_rate = 0.5
    loop.night(2, range(24, 27))
    rollback_model(loop.root.root)
    assert loop.version == 1 and loop.deployed() == [1, 2, 1]
    loop.night(3, [])
    assert loop.todo() == {"policy": 3} and loop.policies() == [7, 20]
    with pytest.raises(ConfigError, match="never been in service"):
        rollback_model(loop.root.root, 3)
    rollback_model(loop.root.root, 0, deploys=False)
    assert loop.night(4, [], "model=other").model_in_service == "fake" and loop.deployed() == [1, 2, 1, 0]


@pytest.mark.long
def test_a_new_base_model_is_trained_on_all_rows_and_must_beat_the_served_model(loop: Loop) -> None:
    served, loop.win_rate = model_in_service(loop.root.root), 0.5
    assert loop.night(1, [], "model=other").model.status == "held_back" and loop.deployed() == [1]
    loop.win_rate = 0.8
    entry = loop.night(2, range(20, 24), "model=other")
    assert loop.trained[1:] == [("other", served)] * 2 and entry.model.training.num_rows == 24
    assert loop.night(3, range(24, 26), "model=other").model.training.num_rows == 4
    assert loop.trained[-1] == (entry.model_in_service,) * 2 and loop.deployed() == [1, 3, 4]
    assert rollback_model(loop.root.root, 1).model_in_service == served


def test_a_rollback_holds_until_a_person_lifts_it(loop: Loop) -> None:
    loop.night(1, range(20, 24))
    rollback_model(loop.root.root)
    entry = loop.night(2, range(24, 27))
    assert entry.exit_code == 3 and "--promote-model" in entry.reasons[0] and loop.deployed() == [1, 2, 1]
    promote_model(loop.root.root, 1)
    assert loop.night(3, range(27, 30)).model.status == "promoted" and loop.deployed() == [1, 2, 1, 4]


def edited_reward(loop: Loop, monkeypatch: pytest.MonkeyPatch, expression: str) -> str:
    monkeypatch.chdir(loop.folder)
    monkeypatch.syspath_prepend(loop.folder)
    monkeypatch.delitem(sys.modules, "edited", raising=False)
    monkeypatch.setattr(sys, "dont_write_bytecode", True)
    Path("edited.py").write_text(f"def score(prompt, response):\n    return {expression}\n")
    return "reward={kind: function, function: 'edited:score'}"


def test_an_edited_reward_scores_every_models_rows_again_and_must_keep_their_order(
    loop: Loop, monkeypatch
) -> None:
    drifts = [
        f"refresh.gate.{name}=null" for name in ("max_reward_shift", "max_reward_distance", "max_reversed")
    ]
    reward = edited_reward(loop, monkeypatch, "len(response) / 10")
    loop.night(1, range(20, 24), reward, *drifts)
    before = [(row["responses"], row["policy"]) for row in loop.rows()]
    loop.asked()
    edited_reward(loop, monkeypatch, "0.1 * len(response)")
    loop.win_rate = 0.5
    entry = loop.night(2, [], reward)
    assert entry.table.status == "promoted" and "edited" in entry.warnings[0] and not loop.asked()
    assert [(row["responses"], row["policy"]) for row in loop.rows()] == before
    edited_reward(loop, monkeypatch, "-len(response)")
    for day in (3, 4):
        entry = loop.night(day, [], reward, *drifts[:2])
        assert (
            entry.table.status == "held_back"
            and "code was edited, and it now reverses 100" in entry.reasons[0]
        )


def test_a_day_that_grows_after_its_refresh_is_read_again(loop: Loop) -> None:
    loop.night(1, [])
    loop.bring(1, range(20, 22))
    assert DAYS[1] in loop.night(2, []).warnings[0] and len(loop.rows()) == 22
    assert not loop.night(3, [30]).warnings
    assert loop.night(3, [30, 31]).table.rows == 24
    assert loop.night(3, [30, 31]).repeated


@pytest.mark.parametrize("undo", [rollback_model, rollback_table])
@pytest.mark.slow
def test_a_rollback_during_the_training_is_not_overruled(loop: Loop, undo: Callable) -> None:
    loop.meanwhile = lambda: undo(loop.root.root)
    entry = loop.night(1, range(20, 24))
    assert entry.model.status == "held_back" and "while this" in entry.reasons[0] and loop.version < 2


@pytest.mark.slow
def test_retention_keeps_what_a_server_or_a_rollback_needs(loop: Loop) -> None:
    loop.base = model_in_service(loop.root.root)  # adapters on the first model from here on
    for day in (1, 2, 3):
        loop.win_rate = 0.8
        loop.night(
            day,
            [100 + day],
            "refresh.retention.models=1",
            "train.adapter={}",
            "refresh.promote.start_from=base",
        )
    kept = sorted(path.parent.parent.name for path in loop.root.trained.glob("*/*-train/model"))
    assert kept == ["version-1", "version-3", "version-4"]
    assert (loop.root.trained / "version-2" / "summary.json").exists()
    with pytest.raises(ArtifactError, match="Retention has removed model 2"):
        rollback_model(loop.root.root, 2)


class Killed(BaseException):
    """No handler of the night catches it."""


@pytest.mark.slow
def test_a_night_that_dies_at_any_write_ends_the_same(loop: Loop, monkeypatch: pytest.MonkeyPatch) -> None:
    loop.bring(1, range(20, 22))
    runs, saved = loop.folder / "runs", shutil.copytree(loop.folder / "runs", loop.folder / "saved")
    ignored = ("/run/", "/locks/", "report.html", "/summary.json", "metrics", "/rescore/")
    for moment in itertools.count(1):
        count = itertools.count(1)

        def dying(write: Callable, count: Any = count, moment: int = moment) -> Callable:
            def checked(source: Any, target: Any, **more: Any) -> None:
                is_own = str(target).startswith(str(runs)) and not any(
                    each in str(target) for each in ignored
                )
                if is_own and next(count) == moment:
                    raise Killed
                write(source, target, **more)

            return checked

        with monkeypatch.context() as patch:
            patch.setattr(os, "replace", dying(os.replace))
            patch.setattr(os, "link", dying(os.link))
            try:
                loop.night(1)
                break
            except Killed:
                assert (Path(model_in_service(loop.root.root)) / "config.json").exists()
        assert loop.night(1).exit_code == 0, moment
        assert (loop.version, loop.deployed()[-1], len(loop.rows())) == (2, 2, 22), moment
        assert read_pointer(loop.root).change == 2 and len(loop.root.records()) == 2
        shutil.rmtree(runs)
        shutil.copytree(saved, runs)
        (loop.folder / "deployed").write_text("1\n")
    assert moment > 15


@pytest.mark.parametrize(
    ("setting", "told"),
    [
        ("prompts.evaluation=null", "set prompts.evaluation"),
        ("sample.sources=[{}]", "remove sample.sources"),
        ("evaluate.baseline_model=other", "remove evaluate.baseline_model"),
        ("evaluate.baseline=target", "remove evaluate.baseline"),
        ("refresh.promote.deploy=[]", "must be a command line"),
        ("refresh.promote.deploy=[./no-such-hook]", "not an executable"),
    ],
)
def test_mistakes_are_refused_by_the_dry_run(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, setting: str, told: str
) -> None:
    loop = Loop(tmp_path, monkeypatch)
    with pytest.raises(ConfigError, match=told):
        loop.night(0, range(4), setting, dry_run=True)
    assert not loop.root.root.exists()


def test_the_guide_has_a_valid_configuration_and_the_reference_every_setting(tmp_path: Path) -> None:
    path = tmp_path / "nightly.yaml"
    path.write_text(block("yaml", "# nightly.yaml\nname: assistant"))
    assert load_config(path, [], RefreshConfig).refresh.trains
    reference = GUIDES[ROOT / "rayflow/docs/REFERENCE.md"]
    for key, options in {
        "promote": PromoteOptions,
        "gate": GateOptions,
        "retention": RetentionOptions,
    }.items():
        assert [name for name in options.model_fields if f"`refresh.{key}.{name}`" not in reference] == []
