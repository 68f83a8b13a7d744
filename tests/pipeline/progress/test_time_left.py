"""The first line comes soon, and the time left is right, for pools of many shapes under a simulated clock."""

from __future__ import annotations

from collections.abc import Callable

import numpy as np
import pytest

from rayflow.pipeline.progress.status_log import read_log
from rayflow.pipeline.progress.time_left import RateMeter
from rayflow.pipeline.progress.workers import PoolActivity
from rayflow.runtime.activity import Activity
from tests.pipeline.progress.simulated_stream import Pool, simulate


def equal(length: int, number: int = 64) -> Callable[[np.random.Generator], np.ndarray]:
    return lambda rng: np.full(number, length)


def spread(
    mean: int, limit: int, sigma: float = 0.6, number: int = 64
) -> Callable[[np.random.Generator], np.ndarray]:
    return lambda rng: np.clip(np.ceil(rng.lognormal(np.log(mean) - sigma**2 / 2, sigma, number)), 1, limit)


def waves(**changed: object) -> Pool:
    """All candidates of three shards end at the same moment, every 50 s."""
    shape = {"max_tokens": 100, "batch": 1536, "in_flight": 3, "starts": (40.0,), **changed}
    return Pool("sample", 3072, equal(100), **shape)


def continuous(**changed: object) -> Pool:
    """As vLLM batches, with responses far shorter than they may be."""
    shape = {"max_tokens": 4000, "batch": 256, "in_flight": 3, "starts": (40.0,), **changed}
    return Pool("sample", 10_000, spread(400, 4000), **shape)


def scorer(seconds: int, **changed: object) -> Pool:
    return Pool("score", 1, equal(seconds, 1), **{"reports": "rows", "starts": (20.0,), **changed})


def tasks() -> Pool:
    return Pool("select", 80, equal(1, 1), batch=80, in_flight=4, reports="nothing")


STREAMS: dict[str, tuple[Callable[[], list[Pool]], int]] = {
    "a few waves": (lambda: [waves()], 9),
    "many waves": (lambda: [waves()], 36),
    "waves of an engine that counts no tokens": (lambda: [waves(reports="rows")], 36),
    "waves known by their commits alone": (lambda: [waves(reports="nothing")], 36),
    "continuous batching": (lambda: [continuous()], 20),
    "engines that start one after another": (lambda: [continuous(starts=(40.0, 50.0, 60.0, 70.0))], 120),
    "later stages that keep up": (lambda: [waves(), scorer(1), tasks()], 36),
    "a scorer that falls behind": (lambda: [continuous(), scorer(6), tasks()], 20),
    "a scorer that counts no rows": (lambda: [continuous(), scorer(6, reports="shards")], 20),
}


@pytest.mark.parametrize("name", STREAMS)
def test_from_a_tenth_of_the_work_on_the_time_left_is_within_a_third(
    name: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    make, num_shards = STREAMS[name]
    pools = make()
    history, _ = simulate(pools, num_shards, monkeypatch)
    for place, pool in enumerate(pools):
        own = [each[place] for each in history]
        end = next(second for second, each in enumerate(own) if each.state == "finished")
        if place:
            tenth = next(second for second, each in enumerate(own) if each.done >= each.total / 10)
        else:  # of its tokens, which it generates at an even rate: no row need be finished by then
            tenth = int(pool.starts[0] + (end - pool.starts[0]) / 10)
        # At the end the order of the last shards decides, so the error may be that of the longest one.
        slack = max(each.seconds for one in pools[: place + 1] for each in one.committed.values()) / 2
        assert end - tenth > 100
        for second in range(tenth, end):
            truth, said = end - second, own[second].seconds_left
            assert said is not None and abs(said - truth) <= max(truth / 3, slack), (
                pool.name,
                second,
                said,
                truth,
            )


def test_short_responses_that_end_first_do_not_make_the_time_too_short(monkeypatch) -> None:
    """Half of all sequences run at once, and a sixth reach the limit."""
    pool = Pool("sample", 185, spread(140, 256, 1.0, 2), max_tokens=256, batch=256, in_flight=24)
    history, _ = simulate([pool], 30, monkeypatch)
    for second in range(len(history) * 15 // 100, len(history) // 2):
        assert history[second][0].seconds_left == pytest.approx(len(history) - second, rel=1 / 3)


def test_the_time_left_follows_a_lost_worker(monkeypatch: pytest.MonkeyPatch) -> None:
    history, _ = simulate([continuous(starts=(0.0, 0.0), lost_at=200)], 40, monkeypatch)
    for second in range(230, len(history) - 60):
        assert history[second][0].seconds_left == pytest.approx(len(history) - second, rel=1 / 3)


def test_lines_come_long_before_the_first_shard(monkeypatch: pytest.MonkeyPatch) -> None:
    slow = Pool("sample", 512, equal(100), max_tokens=100, batch=1536, in_flight=3, starts=(40.0,))
    history, lines = simulate([slow, scorer(1)], 3, monkeypatch)
    assert not history[300][0].shards_done
    assert lines[0] == (15, "  sample 0/24 (starting)")
    second, line = lines[1]
    assert second <= 40 + 30 and "tokens/s, at most" in line
    assert max(np.diff([second for second, _ in lines])) <= 30
    (read,), _ = read_log(lines[6][1], is_running=True)
    shown = history[lines[6][0] - 1][0]
    assert (read.name, read.done, read.total, read.is_upper_bound) == ("sample", 0, 24, True)
    assert (read.seconds_left, read.tokens_per_second) == pytest.approx((shown.seconds_left, 512), rel=0.02)


def test_no_time_is_given_during_the_first_prefill() -> None:
    def left(started: int, tokens: int, seconds: float = 150.0) -> float | None:
        done = Activity(rows_started=256, sequences_started=started, tokens=tokens, seconds=seconds)
        meter = RateMeter(sequences=1, max_tokens=24)
        return meter.estimate(PoolActivity().with_worker(done), 256, 0, now=seconds).seconds_left

    assert left(4, 4) is None and left(200, 360) is None
    assert left(256, 512) == pytest.approx(11 * 150)
    assert left(128, 1024) == pytest.approx(5 * 150)
    # Short responses end all at once, so in the first minutes even that bound is far off.
    assert left(256, 512, seconds=30.0) is None


def test_a_stall_makes_the_time_longer() -> None:
    def left(seconds: float) -> float:
        done = Activity(rows_started=8, rows_finished=4, seconds=seconds, seconds_at_last_row=10)
        return RateMeter().estimate(PoolActivity().with_worker(done), 40, 10, now=seconds).seconds_left

    assert left(10) == 90 and left(15) == 85 and left(100) == 400


def test_responses_that_loop_get_an_upper_bound(monkeypatch: pytest.MonkeyPatch) -> None:
    """As on IFEval: 7% reach the limit, long after the others have ended."""

    def lengths(rng):
        return np.array([1280]) if rng.random() < 0.07 else spread(90, 1280, number=1)(rng)

    pool = Pool("sample", 400, lengths, max_tokens=1280, batch=256, in_flight=68, latency=0.1)
    history, _ = simulate([pool], 68, monkeypatch)
    for second in range(len(history) // 2, len(history) - 30):
        said = history[second][0]
        assert said.is_upper_bound and said.seconds_left == pytest.approx(len(history) - second, rel=1 / 3)


def test_the_last_responses_are_timed_at_the_rate_that_a_shared_engine_leaves_them() -> None:
    """Ten responses have 200 of their 320 tokens, and get 5 tokens/s where the stage had 150."""
    meter = RateMeter(sequences=1, max_tokens=320)
    for second in range(1000, 1101, 10):
        done = Activity(
            rows_started=1010,
            rows_finished=1000,
            seconds=second,
            seconds_at_last_row=1000,
            sequences_started=1010,
            sequences_finished=1000,
            finished_tokens=150_000,
            tokens=151_500 + 5 * (second - 1000),
        )
        said = meter.estimate(PoolActivity().with_worker(done), 1010, 300, now=second)
    assert (said.seconds_left, said.is_upper_bound) == (pytest.approx(10 * 60 / 5), False)


@pytest.mark.parametrize("started", [0, 1, 3, 9])
def test_sequences_that_another_stage_has_started_still_give_a_time(started) -> None:
    done = Activity(
        tokens=15,
        sequences_started=started,
        sequences_finished=3,
        finished_tokens=18,
        rows_started=3,
        rows_finished=3,
        seconds=1.0,
        seconds_at_last_row=1.0,
    )
    said = RateMeter(sequences=1, max_tokens=8).estimate(PoolActivity().with_worker(done), 30, 0, now=1)
    assert said.seconds_left == pytest.approx(9)
