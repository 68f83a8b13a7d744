"""A draw of training prompts, and rows that must never be among them."""

import json
from dataclasses import replace

import pytest

import rayflow
from rayflow.config import PromptSource
from rayflow.core.rows import Prompt
from rayflow.core.schema import to_table
from rayflow.core.seeds import derive
from rayflow.errors import ConfigError, DataError, StageError
from rayflow.pipeline.stages import draw, shuffled
from rayflow.pipeline.stages.draw import DrawnPromptStage
from rayflow.rounds import snapshots
from rayflow.sources.read import read
from rayflow.storage.artifact import Artifact


def write(path, rows):
    path.parent.mkdir(exist_ok=True)
    path.write_text("".join(json.dumps(row) + "\n" for row in rows))
    return str(path)


def tickets(numbers, **columns):
    return [{"prompt": f"ticket {number}", **columns} for number in numbers]


def numbers(rows):
    return [int(row.prompt.split()[1]) for row in rows if isinstance(row, Prompt)]


def drawn(path, seed=1):
    stage = DrawnPromptStage(name="prompts", source=PromptSource(path=path), shard_size=8, size=50, seed=seed)
    return numbers(stage.read())


def sampled(tmp_path, path, **prompts):
    settings = {
        "name": "job",
        "runs_dir": str(tmp_path / "runs"),
        "model": "fake",
        "prompts": {"train": {"path": path}, **prompts},
        "sample": {"engine": {"kind": "fake"}, "num_candidates": 2, "max_tokens": 8},
        "reward": {"kind": "rule", "function": "rayflow.rewards.length:num_words", "in_process": True},
        "select": {"num_accepted": 2},
        "compute": {"runner": "local"},
    }
    return Artifact(rayflow.run(settings, until="sample", quiet=True).folder / "01-prompts").manifest()


def test_a_draw_depends_on_its_seed_and_not_on_the_order_of_the_rows(tmp_path):
    ordered = write(tmp_path / "ordered.jsonl", tickets(range(1000)))
    backwards = write(tmp_path / "backwards.jsonl", tickets(reversed(range(1000))))
    assert drawn(ordered) == drawn(backwards) != drawn(ordered, seed=2)
    assert len(set(drawn(ordered))) == 50 and {each // 200 for each in drawn(ordered)} == {0, 1, 2, 3, 4}


@pytest.fixture
def rounds(tmp_path, monkeypatch):
    """Draws successive rounds of 30 from a job's copy of 400 sorted tickets, which has 8 shards."""
    monkeypatch.setattr(snapshots, "_SHARD_SIZE", 50)
    monkeypatch.setattr(shuffled, "_BYTES_IN_MEMORY", 8_000)
    source = PromptSource(path=write(tmp_path / "rows.jsonl", tickets(range(400))))
    stage = DrawnPromptStage(name="prompts", source=source, shard_size=8, size=30, seed=0)

    def of_round(number):
        copy = snapshots.Snapshots(tmp_path)._stored(stage.undrawn, is_drawn=True)
        earlier = tuple(tmp_path / f"round-{each}" for each in range(number))
        own = replace(stage, seed=number, snapshot=copy, earlier_runs=earlier)
        rows, stored = list(own.read()), Artifact(tmp_path / f"round-{number}" / "01-prompts")
        if not stored.committed:
            stored.begin(own.identity(), 1)
            stored.shards.write(0, to_table(rows, Prompt))
            stored.commit(0, 0)
        return numbers(rows)

    return of_round


def test_a_round_of_a_large_file_hashes_one_shard_and_all_prompts_come_before_any_repeats(
    rounds, monkeypatch
):
    hashed = []
    monkeypatch.setattr(draw, "derive", lambda *names: hashed.append(names) or derive(*names))
    first = rounds(0)
    assert len(hashed) < 100 and {each // 100 for each in first} == {0, 1, 2, 3}
    taken = first + [each for number in range(1, 14) for each in rounds(number)]
    assert sorted(taken[:400]) == [*range(400)] and len(set(taken[390:])) == 30
    assert rounds(0) == first and rounds(5) == taken[150:180]


def test_a_copy_that_was_stored_unshuffled_keeps_its_draws(rounds, tmp_path, monkeypatch):
    with monkeypatch.context() as patch:
        patch.setattr(snapshots, "store_shuffled", lambda *_: {})
        first = rounds(0)
    assert rounds(0) == first == drawn(str(tmp_path / "rows.jsonl"), seed=0)[:30]


def test_a_corrupt_shuffled_copy_is_stored_again(rounds, tmp_path):
    first = rounds(0)
    for path in tmp_path.glob("datasets/*/shuffled/*.parquet"):
        path.write_bytes(b"")
    assert rounds(0) == first


def test_the_failures_of_a_draw_are_held_against_the_whole_dataset(tmp_path):
    few = write(tmp_path / "few.jsonl", [*tickets(range(100)), *[{"prompt": ""}] * 3])
    manifest = sampled(tmp_path, few, train_size=4)
    assert (manifest.num_rows, manifest.num_failed) == (4, 3)
    many = write(tmp_path / "many.jsonl", [*tickets(range(100)), *[{"prompt": ""}] * 10])
    with pytest.raises(StageError, match="10 of 110 rows failed"):
        sampled(tmp_path / "other", many, train_size=4)


@pytest.mark.parametrize("held_out", [{"split": "test"}, {"Split": "Validation "}])
@pytest.mark.parametrize("is_directory", [False, True])
def test_held_out_rows_far_down_stop_the_reading_until_a_split_is_named(tmp_path, held_out, is_directory):
    path = write(
        tmp_path / "rows" / "a.jsonl", [*tickets(range(3000), split="train"), *tickets([5000], **held_out)]
    )
    path = str(tmp_path / "rows") if is_directory else path
    with pytest.raises(DataError, match="row 3001: the column 'split' has several splits"):
        list(read(PromptSource(path=path), Prompt))
    assert numbers(read(PromptSource(path=path, split="train"), Prompt)) == [*range(3000)]
    assert numbers(read(PromptSource(path=path, split=str(*held_out.values()).lower()), Prompt)) == [5000]


def test_a_generation_answers_the_rows_of_all_splits(tmp_path):
    path = write(tmp_path / "rows.jsonl", [*tickets([1], split="train"), *tickets([2], split="test")])
    settings = {
        "sample.engine": {"kind": "fake"},
        "runs_dir": str(tmp_path / "runs"),
        "compute.runner": "local",
    }
    rayflow.generate("fake", path, tmp_path / "out.jsonl", settings, quiet=True)
    assert len((tmp_path / "out.jsonl").read_text().splitlines()) == 2


def test_answers_with_differing_ratings_are_not_all_imitated(tmp_path, tiny_model):
    def check(ratings, **source):
        rows = [
            {"prompt": f"ticket {i}", "response": "Done.", "rating": each} for i, each in enumerate(ratings)
        ]
        train = {"path": write(tmp_path / "log.jsonl", rows), "target_column": "response", **source}
        settings = {
            "model": tiny_model,
            "source": "targets",
            "prompts": {"train": train},
            "train": {"loss": "sft"},
        }
        rayflow.run(settings | {"name": "job", "compute": {"runner": "local"}}, dry_run=True, quiet=True)

    with pytest.raises(ConfigError, match="'rating' looks like a reward or a rating"):
        check([5, 5, 1])
    check([5, 5, 5])
    check([5, 5, 1], reward_column=False)
