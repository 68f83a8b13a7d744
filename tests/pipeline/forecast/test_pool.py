"""The time left of engines with continuous batching, against the time that simulated ones then take."""

import numpy as np
import pytest

from rayflow.pipeline.forecast.pool import Backlog, forecast
from rayflow.pipeline.status_log import read_log
from rayflow.runtime.activity import Counters
from rayflow.runtime.batch_log import BatchLog
from tests.pipeline.forecast.engines import Engine, Stage, run


def stage(prompts, candidates, median, max_tokens, name="sample", **settings):
    lengths = np.random.default_rng(1).lognormal(np.log(median), 0.6, (prompts, candidates))
    return Stage(name, np.clip(lengths.astype(int), 1, max_tokens), max_tokens, **settings)


def with_stragglers(do_loop):
    """As on IFEval: a twelfth of the responses reach the limit, and take most of the time."""
    found = stage(536, 1, 80, 1280, in_flight=69)
    found.lengths[::12] = 1280
    found.tokens = [[i % 11 if do_loop and n == 1280 else i for i in range(n)] for (n,) in found.lengths]
    return found


JOBS = {
    "responses that loop": lambda: ([with_stragglers(do_loop=True)], [Engine()]),
    "an evaluation on the same engine": lambda: (
        [stage(96, 4, 170, 320, in_flight=6), stage(480, 1, 150, 320, "gsm8k", in_flight=60)],
        [Engine()],
    ),
    "more shards than are simulated": lambda: ([stage(200, 16, 40, 1000)], [Engine()]),
    "shards far larger than the batch": lambda: ([stage(48, 128, 20, 100)], [Engine()]),
    "one small shard in flight": lambda: ([stage(240, 1, 60, 200, in_flight=1)], [Engine()]),
    "preemption": lambda: ([stage(8, 32, 9999, 512)], [Engine(cache_tokens=40_000)]),
    "long prompts": lambda: ([stage(320, 2, 30, 128, prompt=2000)], [Engine()]),
    "four engines": lambda: ([stage(320, 16, 80, 256)], [Engine() for _ in range(4)]),
    "a lost engine": lambda: ([stage(128, 16, 80, 256)], [Engine(), Engine(lost_at=40)]),
    "steps that cost most": lambda: (
        [stage(64, 16, 150, 400)],
        [Engine((0.3, 0.003, 5e-6, 0.002), is_cpu=False)],
    ),
}


@pytest.mark.parametrize("name", JOBS)
def test_from_a_tenth_on_the_time_left_is_within_a_third(name, monkeypatch):
    stages, engines = JOBS[name]()
    for readings in run(stages, engines, monkeypatch):
        # At the end the last shard decides, so the error may be its time.
        shard = max(each.seconds for one in stages for each in one.committed.values())
        slack = min(shard, readings[0][1] / 10)
        assert len(readings) > 20
        for fraction, truth, status in readings:
            if status.is_upper_bound and 0.1 <= fraction < 0.25:  # no response has ended yet
                assert status.seconds_left > truth * 2 / 3
            elif fraction >= 0.1:
                assert status.seconds_left == pytest.approx(truth, rel=1 / 3, abs=slack), fraction


def test_a_later_round_has_a_time_before_any_of_its_responses_has_ended(monkeypatch):
    engine = Engine()

    def early_readings():
        (readings,) = run([stage(16, 16, 100, 4096)], [engine], monkeypatch, interval=2)
        return [(truth, status) for fraction, truth, status in readings if 0.1 <= fraction <= 0.3]

    truth, first = early_readings()[0]
    assert first.is_upper_bound and first.seconds_left > 10 * truth
    engine.next_round()
    later = early_readings()
    assert len(later) > 10
    for truth, status in later:
        assert not status.is_upper_bound and status.seconds_left == pytest.approx(truth, rel=1 / 3)


def test_a_round_with_longer_responses_outweighs_the_one_before(monkeypatch):
    engine = Engine()
    run([stage(160, 16, 15, 512)], [engine], monkeypatch)
    engine.next_round()
    (readings,) = run([stage(160, 16, 45, 512)], [engine], monkeypatch)
    ratios = [status.seconds_left / truth for fraction, truth, status in readings if 0.2 <= fraction <= 0.8]
    assert ratios == pytest.approx([1] * len(ratios), abs=1 / 3) and len(ratios) > 10


def test_long_responses_that_nothing_announces_are_within_the_range_shown(monkeypatch):
    (readings,) = run([with_stragglers(do_loop=False)], [Engine()], monkeypatch)
    misses = [
        (truth, each)
        for fraction, truth, each in readings
        if 0.1 <= fraction <= 0.9 and each.seconds_left < truth / 2
    ]
    assert misses and all(each.max_seconds_left > truth * 2 / 3 for truth, each in misses)
    shown = misses[0][1]
    (read,), _ = read_log(f"  sample 1/536 ({shown.pace()})", is_running=True)
    assert not read.is_upper_bound
    assert (read.seconds_left, read.max_seconds_left) == pytest.approx(
        (shown.seconds_left, shown.max_seconds_left), rel=0.02
    )


@pytest.mark.parametrize("seed", range(30))
@pytest.mark.filterwarnings("error")
def test_any_state_gives_a_finite_time(seed):
    rng, counters, now = np.random.default_rng(seed), Counters(), 0.0

    def any_of(*values):
        return values[rng.integers(len(values))]

    limits = {
        "max_num_seqs": any_of(4, 1024),
        "cache_tokens": any_of(10, 10**6),
        "is_cpu": any_of(True, False),
    }
    log, names = BatchLog(limits, counters, lambda: now), [str(i) for i in range(any_of(1, 2, 40))]
    backlogs = [
        Backlog(name, any_of(0, 0.4, 5), any_of(0.1, 8), any_of(1, 5), any_of(1, 64, 10**5)) for name in "abc"
    ]
    with counters.shard(own := any_of(*"abc"), 1):
        for name in names:
            log.add(name, any_of(1, 5000), any_of(True, False))
        for _ in range(any_of(3, 70)):
            now += any_of(0.5, 100)
            new = {name: [7] for name in names}
            names = [name for name in names if name == "0" or rng.random() > 0.05]
            log.step(now, new, names)
        found = forecast(backlogs, [log.state()] * any_of(1, 3))
    assert list(found) == [own] and 0 < found[own].seconds <= found[own].max_seconds < np.inf
