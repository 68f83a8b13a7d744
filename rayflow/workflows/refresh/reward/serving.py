"""Which reward a table scores with: the configuration's own, which is reward 0, or one that a night has retrained.

rewards/00000002.json    one night's check of the reward; 00000002.rows lists the ratings that it was first to see
rewards/reward-2/        the model that this check put in service
rewards/serving.json     the number of the reward in service
"""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import asdict, dataclass
from typing import Any

from rayflow.config.refresh import RefreshConfig
from rayflow.core.options import KindOptions, build
from rayflow.errors import ConfigError
from rayflow.evaluation.agreement import Agreement
from rayflow.models.resolve import model_digest, resolve_model
from rayflow.results.reward_job import reward_jobs
from rayflow.storage.artifact import fingerprint
from rayflow.storage.files import numbers, read_json, write_json
from rayflow.storage.paths import Place, delete
from rayflow.storage.versions import Format
from rayflow.workflows.refresh.folder import RefreshFolder

FORMAT = Format("a check of a reward", 1)
CONFIGURED = 0


@dataclass(frozen=True, kw_only=True)
class RewardCheck:
    """What a night has learned from new ratings.

    Attributes:
        base: the fingerprint of the configuration's reward.
        served: the reward that was in service.
        agreement: its agreement with the new ratings.
        fall: see `fall_of`.
        held_out, retrained: the agreement of that reward and of a retrained one, on all held-out ratings.
        digest: of the retrained model if it was put in service; else "".
    """

    number: int
    date: str
    base: str
    served: int
    agreement: Agreement | None
    fall: str = ""
    held_out: Agreement | None = None
    retrained: Agreement | None = None
    digest: str = ""

    @property
    def sentences(self) -> list[str]:
        """The result in words."""
        told = (
            [f"Reward {self.served} agrees with new ratings on {self.agreement.text}."]
            if self.agreement
            else []
        )
        if self.held_out and self.retrained:
            compared = (
                f"On held-out ratings it agrees on {self.retrained.text}, against {self.held_out.text}."
            )
            outcome = f"Reward {self.number} was retrained, and replaces reward {self.served}."
            told += [outcome if self.digest else "The retrained reward is not clearly better.", compared]
        return told


def read_checks(folder: RefreshFolder) -> list[RewardCheck]:
    """Oldest first."""
    checks = []
    for number in sorted(numbers(folder.rewards)):
        data = FORMAT.checked(read_json(_path(folder, number)), _path(folder, number))
        del data["format"]
        data |= {
            name: data[name] and Agreement(**data[name]) for name in ("agreement", "held_out", "retrained")
        }
        checks.append(RewardCheck(**data))
    return checks


def store_check(folder: RefreshFolder, check: RewardCheck, new_ids: Iterable[str]) -> None:
    """The record comes last, so that a killed check is made again."""
    path = _path(folder, check.number)
    path.with_suffix(".rows").write_text("".join(f"{each}\n" for each in sorted(new_ids)), encoding="utf-8")
    write_json(path, asdict(check) | {"format": FORMAT.number})


def checked_ids(folder: RefreshFolder) -> set[str]:
    """The ratings that earlier nights have seen."""
    lists = (_path(folder, number).with_suffix(".rows") for number in numbers(folder.rewards))
    return {each for path in lists for each in path.read_text(encoding="utf-8").split()}


def model_of(folder: RefreshFolder, number: int) -> Place:
    """Where a retrained reward is kept."""
    return folder.rewards / f"reward-{number}"


def base_of(reward: KindOptions | None) -> str:
    """See `RewardCheck.base`."""
    assert reward is not None
    return fingerprint(
        {"reward": reward.identity(), "models": list(map(model_digest, build("reward", reward).models))}
    )


def in_service(folder: RefreshFolder, base: str | None = None) -> int:
    """The last retrained reward, unless there was a rollback since. Another configured reward begins again at 0."""
    checks, path = read_checks(folder), folder.rewards / "serving.json"
    rollback = read_json(path) if path.is_file() else {"number": CONFIGURED, "after": 0}
    later = [each.number for each in checks if each.digest and each.number > rollback["after"]]
    number = later[-1] if later else rollback["number"]
    is_current = any(each.number == number and base in (None, each.base) for each in checks)
    return number if is_current else CONFIGURED


def retrained_job(config: RefreshConfig) -> tuple[str, Place]:
    """The model in the reward that nights retrain, and the job that trained it.

    Raises:
        ConfigError: there is not exactly one.
    """
    jobs = reward_jobs(config.reward)
    if len(jobs) != 1:
        raise ConfigError(
            f"refresh.feedback.retrain needs a reward with one model from `rayflow train-reward`, and this has "
            f"{len(jobs)}. Name it as runs/NAME/04-train/model, or remove retrain."
        )
    return next(iter(jobs.items()))


def with_model(config: RefreshConfig, model: Place) -> KindOptions:
    """The configuration's reward with a retrained model. Its guards and other parts stay."""
    old, reward = resolve_model(retrained_job(config)[0]), config.reward
    assert reward is not None

    def replaced(value: Any, key: str = "") -> Any:
        if isinstance(value, dict):
            return {name: replaced(each, name) for name, each in value.items()}
        if isinstance(value, list):
            return [replaced(each) for each in value]
        return (
            str(model) if key == "model" and isinstance(value, str) and resolve_model(value) == old else value
        )

    return type(reward).model_validate(replaced(reward.model_dump(mode="json")))


def with_served_reward(config: RefreshConfig, folder: RefreshFolder) -> RefreshConfig:
    """The configuration with which a night scores."""
    if config.reward is None or in_service(folder) == CONFIGURED or config.refresh.feedback is None:
        return config
    number = in_service(folder, base_of(config.reward))
    return (
        config.model_copy(update={"reward": with_model(config, model_of(folder, number))})
        if number
        else config
    )


def scorer_of(folder: RefreshFolder, settings: dict[str, Any]) -> RewardCheck | None:
    """The check that made the reward with these recorded settings; None for a configured reward."""
    digests = settings.get("score", {}).get("models", ())
    return next((each for each in read_checks(folder) if each.digest and each.digest in digests), None)


def roll_back_reward(folder: RefreshFolder, version: int) -> list[str]:
    """Return to the reward that scored a version of the table. Returns a sentence if that is a change."""
    check = scorer_of(folder, folder.record(version).settings.get("reward", {})) if version else None
    number, before = check.number if check else CONFIGURED, in_service(folder)
    if number == before:
        return []
    if number and not model_of(folder, number).exists():
        return [f"Reward {before} stays in service, because retention has removed reward {number}."]
    write_json(folder.rewards / "serving.json", {"number": number, "after": max(numbers(folder.rewards))})
    return [f"Reward {number} is in service in place of reward {before}."]


def clean_rewards(folder: RefreshFolder, keep: int) -> None:
    """Delete the older retrained rewards."""
    served = in_service(folder)
    for number in [each.number for each in read_checks(folder) if each.digest][:-keep]:
        if number != served:
            delete(model_of(folder, number))


def _path(folder: RefreshFolder, number: int) -> Place:
    return folder.rewards / f"{number:08d}.json"
