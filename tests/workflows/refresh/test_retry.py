"""`--retry-failed` on a day that is done."""

from __future__ import annotations

import pytest

from rayflow.errors import ConfigError
from rayflow.workflows.refresh import commands
from tests.workflows.refresh.conftest import DAYS, Nightly

FLAKY = ("reward.function=tests.workflows.refresh.engines:flaky", "refresh.gate.max_failure_rate=0.5")


def retry(nightly: Nightly, day: str, *settings: str) -> int:
    return commands.refresh(nightly.config(*FLAKY, *settings), day, retry_failed=True)


def test_the_failed_prompts_are_scored_from_their_stored_responses(
    nightly: Nightly, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("FLAKY_SHARE", "0.2")
    assert nightly.run(DAYS[0], *FLAKY) == 0
    before, version = nightly.rows(), nightly.root.latest
    assert len(before) < len(nightly.asked()) == 20
    assert retry(nightly, DAYS[0]) == 0 and nightly.table.head == version
    monkeypatch.setenv("FLAKY_SHARE", "0")
    assert retry(nightly, DAYS[0]) == 0 and nightly.asked() == []
    after = nightly.rows()
    assert len(after) == 20 and all(row in after for row in before)
    assert nightly.root.day(DAYS[0]) == nightly.root.latest > version


def test_a_retry_neither_goes_back_in_time_nor_samples_everything_again(nightly: Nightly) -> None:
    assert nightly.run(DAYS[0], *FLAKY) == nightly.run(DAYS[1], *FLAKY) == 0
    with pytest.raises(ConfigError, match=f"--date {DAYS[1]}"):
        retry(nightly, DAYS[0])
    with pytest.raises(ConfigError, match="the sampling has changed"):
        retry(nightly, DAYS[1], "sample.temperature=0.9")
