"""The verdict on simulated evaluations."""

import numpy as np
import pytest

from rayflow.config.refresh import PromoteOptions
from rayflow.core.rows import Verdict
from rayflow.core.stats import sign_flip_p
from rayflow.core.verdict_rules import Rule
from rayflow.evaluation.constant import Constant
from rayflow.evaluation.verdict import Comparison, Outcome, deciding_comparisons, model_verdict
from rayflow.pipeline.verdict.record import StoredVerdict
from rayflow.workflows.refresh.model.gate import standing_objections

SIZES = [8, 20, 50, 200, 1000]
REWARDS = {
    "binary": lambda rng, n: rng.random(n) < 0.5,
    "rare": lambda rng, n: rng.random(n) < 0.1,
    "stars": lambda rng, n: rng.integers(1, 6, (n, 4)),
    "skewed": lambda rng, n: rng.exponential(size=(n, 4)),
}


def comparison(policy, baseline, num_failed=0, **more):
    """Of rewards [prompts] or [prompts, responses]. On the failed prompts, the baseline has its first ones' rewards."""
    after, before = (np.asarray(each, float).reshape(len(each), -1) for each in (policy, baseline))
    failed = {str(len(after) + place) for place in range(num_failed)}
    after, before = (
        np.concatenate([after, 0 * after[:num_failed]]),
        np.concatenate([before, before[:num_failed]]),
    )
    signs = np.sign(after[:, :, None] - before[:, None, :])
    columns = np.stack(
        [(signs.mean((1, 2)) + 1) / 2, (signs == 0).mean((1, 2)), after.mean(1), before.mean(1)], 1
    )
    rows = [
        Verdict(
            prompt_id=str(place),
            win_rate=wins,
            tie_rate=ties,
            policy_reward=new,
            baseline_reward=old,
            policy_tokens=1,
            baseline_tokens=1,
        )
        for place, (wins, ties, new, old) in enumerate(columns.tolist())
    ]
    return Comparison(rows=rows, failed=failed, num_resamples=500, **more)


def decided(policy, baseline, **more):
    return model_verdict([comparison(policy, baseline, **more)], {})


def classified(answers, labels):
    """Against a baseline that rambles."""
    right, commonest = (answers == labels) * 1.0, (labels == np.bincount(labels).argmax()) * 1.0
    return decided(right, 0 * right, constant=Constant(("ok",), commonest, right))


def stored(verdict, **more):
    return StoredVerdict(outcome=verdict.outcome, reasons=verdict.reasons, broken=verdict.broken, **more)


@pytest.mark.parametrize(
    ("wins", "losses", "chance", "binomial"),
    [(6, 0, 0.5, 0.0156), (15, 5, 0.5, 0.0207), (220, 180, 0.5, 0.0255), (2, 0, 0.1, 0.01)],
)
def test_the_sign_flip_test_of_equal_differences_is_the_binomial_test(wins, losses, chance, binomial):
    differences = np.array([0.1] * wins + [-0.1] * losses + [0] * 9)
    assert sign_flip_p(differences, chance) == pytest.approx(binomial, abs=0.003)


@pytest.mark.parametrize(
    "size", [pytest.param(n, marks=pytest.mark.long if n < 50 else pytest.mark.slow) for n in SIZES]
)
def test_an_equal_model_is_better_in_at_most_3_percent_of_trials(size):
    rng = np.random.default_rng(size)
    for name, draw in REWARDS.items():
        verdicts = (
            decided(draw(rng, size), draw(rng, size), num_failed=trial % 5 // 4) for trial in range(1500)
        )
        rate = np.mean([each.outcome == Outcome.BETTER for each in verdicts])
        print(size, name, rate)
        assert rate <= 0.03, name


@pytest.mark.long
@pytest.mark.parametrize("rare", [0.5, 0.1, 0.04])
def test_a_classifier_that_ignores_its_prompt_is_better_in_at_most_3_percent_of_trials(rare):
    rng, outcomes = np.random.default_rng(0), []
    for size in SIZES * 80:
        answers, labels = rng.random(size) < rng.choice([0.01, rare, 0.5]), rng.random(size) < rare
        outcomes.append(classified(answers, labels).outcome)
    assert outcomes.count(Outcome.BETTER) <= 0.03 * len(outcomes)


@pytest.mark.parametrize("size", SIZES)
def test_a_model_with_a_lower_mean_is_never_better(size):
    rng = np.random.default_rng(size)
    for _ in range(10):
        before = rng.uniform(0.7, 0.9, size)
        after = np.where(np.arange(size) % rng.integers(4, 20), before + 0.01, 0)
        assert decided(after, before).outcome in (
            [Outcome.WORSE] if size >= 200 else [Outcome.WORSE, Outcome.UNCLEAR]
        )


@pytest.mark.parametrize(("size", "every"), [(12, 2), (20, 10), (50, 25), (200, 100), (1000, 2), (1000, 500)])
def test_a_perfect_model_is_better_once_the_prompts_suffice(size, every):
    labels = np.arange(size) % every == 0
    assert classified(labels, labels).outcome == Outcome.BETTER


def test_six_prompts_without_a_tie_suffice():
    outcomes = [decided([1] * 8, [0] * wrong + [1] * (8 - wrong)).outcome for wrong in (5, 6)]
    assert outcomes == [Outcome.UNCLEAR, Outcome.BETTER]


def test_the_gain_must_survive_the_models_own_failures():
    after, before = np.arange(382) < 290, np.arange(382) < 282
    assert decided(after, before).outcome == Outcome.BETTER
    assert list(decided(after, before, num_failed=18).reasons) == [Rule.FAILURES, Rule.NO_GAIN]
    assert decided(after, before, num_failed=60).outcome == Outcome.WORSE
    assert decided(after, 0 * before, num_failed=18).outcome == Outcome.BETTER


def test_the_missed_loss_is_the_lower_end_of_the_interval():
    """34 prompts cannot see nine points. The golden value is Bonett and Price's interval for 3 gains and 6 losses."""
    after, before = np.array([1] * 3 + [0] * 6 + [1] * 25), np.array([0] * 3 + [1] * 6 + [1] * 25)
    mean = (4 - 7) / 36
    low = mean - 1.959964 * np.sqrt((11 / 36 - mean**2) / 36)
    assert decided(after, before).outcome == Outcome.UNCLEAR
    assert comparison(after, before, is_binary=True).missed_loss == pytest.approx(-low, abs=0.005)
    assert comparison([1] * 20, [1] * 20, is_binary=True).missed_loss > 0.1  # ties prove little too
    assert comparison([1] * 20, [0] * 20, is_binary=True).missed_loss == 0


def test_a_loss_to_the_original_model_makes_a_gain_worse():
    verdict = model_verdict([comparison([1] * 9, [0] * 9)], {}, original_loss="The mean reward fell.")
    assert (verdict.outcome, list(verdict.reasons)) == (Outcome.WORSE, [Rule.ORIGINAL_LOSS])


def test_equal_rewards_or_only_seen_prompts_measure_nothing():
    assert decided([0] * 30, [0] * 30).outcome == Outcome.UNMEASURED
    assert model_verdict([Comparison(rows=[], num_seen=30)], {}).outcome == Outcome.UNMEASURED
    assert decided([0, 1] * 15, [0, 1] * 15).outcome == Outcome.UNCLEAR


def test_a_broken_limit_outranks_a_reward_that_measures_nothing():
    assert model_verdict([comparison([0] * 30, [0] * 30)], {"max_drift": "3.5"}).outcome == Outcome.WORSE


def test_harm_by_any_other_measure_makes_a_gain_worse():
    gain, loss = comparison([1] * 9, [0] * 9), comparison([0] * 9, [1] * 9, name="judge")
    for arguments in (([gain, loss], {}), ([gain], {"max_drift": "3"}), ([gain], {}, ["gsm8k"])):
        assert model_verdict(*arguments).outcome == Outcome.WORSE


def test_a_second_opinion_cannot_hide_a_fallen_training_reward():
    style, fallen = comparison([1] * 40, [0, 1] * 20, name="style"), comparison([0, 0, 1, 1] * 10, [1] * 40)
    verdict = model_verdict([style], {}, training=fallen)
    assert (verdict.outcome, list(verdict.reasons)) == (Outcome.WORSE, [Rule.REWARD_LOSS])
    level = comparison([0, 1] * 20, [1, 0] * 20)
    assert model_verdict([style], {}, training=level).outcome == Outcome.BETTER


@pytest.mark.long
def test_a_year_of_continued_models_is_promoted_by_chance_no_more_often_than_one_of_fresh_models():
    """No training gains anything on average. Each one moves the rewards of the gate's 40 prompts at random."""
    rng, promotions = np.random.default_rng(0), {}
    for accumulates in (False, True):
        start, promotions[accumulates] = np.zeros(40), 0
        for _ in range(3 * 365):
            lead = start + rng.normal(size=40)
            outcome = decided(lead, np.zeros(40)).outcome
            promotions[accumulates] += outcome == Outcome.BETTER
            if accumulates and outcome != Outcome.WORSE:
                start = lead if outcome == Outcome.UNCLEAR else np.zeros(40)
    assert promotions[True] <= promotions[False] <= 0.03 * 3 * 365, promotions


def test_a_night_with_the_defaults_never_disagrees_with_its_run():
    rng, seen = np.random.default_rng(0), set()
    for trial in range(120):
        rewards = (rng.random(20) < rng.choice([0, 0.5, 1]) for _ in range(2))
        broken = (
            {} if trial % 5 else {rng.choice(["max_drift", "max_guard_rise", "max_phrase_rise"]): "too much"}
        )
        verdict = model_verdict(
            [comparison(*rewards, num_failed=trial % 4)], broken, [] if trial % 7 else ["gsm8k"]
        )
        is_held_back = any(standing_objections(stored(verdict), PromoteOptions(), "evaluate.limits"))
        assert is_held_back == (verdict.outcome != Outcome.BETTER)
        seen.add(verdict.outcome)
    assert seen == set(Outcome)


@pytest.mark.long
@pytest.mark.parametrize("customers", [10, 30])
def test_an_equal_model_is_better_in_at_most_3_percent_of_trials_with_grouped_rows(customers):
    rng, better, covered = np.random.default_rng(customers), [], []
    for _ in range(1000):
        units = np.arange(customers).repeat(rng.integers(2, 20, customers))
        sides = (rng.random(len(units)) < rng.beta(1, 1, customers)[units] for _ in range(2))
        found = comparison(*sides, units=units.astype(str).tolist())
        better.append(model_verdict([found], {}).outcome == Outcome.BETTER)
        covered.append(found.result.low <= 0.5 <= found.result.high)
    print(customers, np.mean(better), np.mean(covered))
    assert np.mean(better) <= 0.03 and np.mean(covered) >= 0.93


@pytest.mark.parametrize(
    "size", [pytest.param(n, marks=pytest.mark.long if n < 50 else pytest.mark.slow) for n in (20, 50, 300)]
)
def test_intervals_cover_the_truth_and_agree_with_the_verdict(size):
    rng = np.random.default_rng(size)
    for after, before, samples in [
        (0.89, 0, 1),
        (0.97, 0, 1),
        (0.1, 0, 1),
        (0.5, 0, 1),
        (0.9, 0.8, 1),
        (0.6, 0.4, 4),
    ]:
        trials = [
            comparison(*(rng.random((size, samples)) < p for p in (after, before))) for _ in range(1000)
        ]
        coverage = np.mean(
            [each.result.low <= (1 + after - before) / 2 <= each.result.high for each in trials]
        )
        print(size, after, before, coverage)
        assert coverage >= 0.93
        assert all((each.result.low > 0.5) == (each.win_direction > 0) for each in trials)


def test_22_right_answers_of_22_leave_room_for_89_percent():
    assert 2 * comparison([1] * 22, [0] * 22).result.low - 1 == pytest.approx(0.757, abs=0.001)


def test_a_gain_that_may_be_chance_says_how_many_prompts_would_do():
    after, before = [1] * 20 + [0] * 10, [0] * 20 + [1] * 10
    assert comparison(after, before).result.low <= 0.5
    assert "about 71 evaluation prompts" in decided(after, before).reasons[Rule.NO_GAIN]


def test_fixing_rare_disasters_is_a_gain():
    after, before = np.tile([0.0, -0.2], 100), np.tile([-0.2, 0.0], 100)
    before[:20:2] = -30
    assert comparison(after, before).win_direction == 0 and decided(after, before).outcome == Outcome.BETTER


def test_a_check_that_every_response_passes_leaves_the_decision_to_the_next_reward():
    passed, failed, gain = (comparison([a] * 9, [b] * 9) for a, b in ((1, 1), (0, 0), (1, 0)))
    assert deciding_comparisons([passed], gain) == deciding_comparisons([passed, gain], failed) == [gain]
    assert deciding_comparisons([failed], gain) == [failed]
