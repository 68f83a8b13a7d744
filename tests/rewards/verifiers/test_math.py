"""The verifier of mathematical answers: tables of verdicts, gold answers, limits, and the public labelled sets."""

import gzip
import json
import os
import pickle
import signal
import threading
import time
from concurrent.futures import ThreadPoolExecutor

import numpy as np
import pytest

from rayflow.core.rows import Prompt
from rayflow.errors import MissingPackageError, RewardError, StageError
from rayflow.rewards.verifiers import limited
from rayflow.rewards.verifiers.math import MathVerifier
from rayflow.rewards.verifiers.math_extraction import find_answer
from tests.public_data import public_file

pytest.importorskip("math_verify")


def row(target=None, question="Solve it.", **columns):
    metadata = json.dumps(columns) if columns else ""
    return Prompt(prompt_id="p", prompt=question, messages=(), target=target, metadata=metadata)


def box(text):
    return rf"So we get $\boxed{{{text}}}$."


@pytest.fixture(scope="module")
def verifier():
    made = MathVerifier(MathVerifier.Config())
    made.setup()
    yield made
    made.close()


# The gold answer, right responses, wrong responses.
VERDICTS = [
    (
        "18",
        [
            "#### 18",
            "**Answer:** $18.00",
            "**Final Answer**\n\n18",
            "Answer: **18**",
            "9 * 2 = <<9*2=18>>18\nA: 18",
            "<answer>\n18\n</answer>",
            "The final answer is:\n\\[\n18\n\\]",
            "The answer is 18, not 20.",
            "The answer is 18 because 20 - 2 leaves that after 1 day.",
            "The answer is 18 (9 * 2).",
            "The answer is 9 * 2 = 18 dollars.",
            "Final Answer: The final answer is $18$. I hope it is correct.",
            "Answer: She earns $18 in 7 days.",
            "#### 18\nThe answer is correct.",
            "She earns 18 dollars in 7 days.",
            "So she earns 9*2=<<9*2=18>>18 dollars a day",
            "In 7 days she earns $18.",
            "She earns $18 for 9 eggs at $2 each.",
            "She earns 9 * $2 = $18 a day.\nI hope this helps!",
            "#### Step 1: add 3\nShe earns 18 dollars",
            "18",
            "１８",
            r"\boxed 18",
            box(r"\$18"),
            box(r"18 \text{ dollars}"),
            box(r"\textbf{18}"),
            box("x = 18"),
            box(r"2 \cdot 9 = 18"),
            box("18") + r" Put it in \boxed{}.",
            r"<think>\boxed{7}</think>The answer is 18.",
        ],
        [
            "#### 180",
            "#### -18",
            "#### 1.8",
            "#### 18/5",
            "#### 18 19 20",
            "Answer: 17, 18, 19",
            "Answer: 18 apples or 19 apples",
            "The answer is 18 or 19.",
            "The answer is more than 18.",
            "The answer is 18. No, the answer is not 18.",
            "She earns 7 dollars in 18 days.",
            "She has 18 apples and 7 pears.",
            "She has more than 18 apples.",
            "She has 18 apples. That is wrong.",
            "Is it 18?",
            "Step 18",
            "16 17 18",
            r"\boxed{18",
            r"<think>\boxed{18}</think>I give up.",
            r"<think>\boxed{18}",
            box("18m"),
            box("18!"),
            box(r"18 \text{ million}"),
            box("18.000001"),
            box("17.9999999"),
        ],
    ),
    (
        "1234",
        [box("1,234"), box(r"1\,234"), box("1{,}234"), box(r"1,\!234"), "#### 1 234", "It costs $1,234."],
        [box("1.234"), box("12,34"), box("1, 234")],
    ),
    (
        "-3",
        ["It fell to −3", "It fell from 5 to -3.", box("−3"), "Answer: -$3"],
        ["It fell to 3", "It is 5-3"],
    ),
    (
        r"\frac{1}{3}",
        [box("0.333333"), box(r"\dfrac26"), "The answer is 1/3.", box(r"\frac13 \approx 0.33"), "It is ⅓."],
        [box("0.33"), box("0.333"), box("0.333335"), box("1/0")],
    ),
    ("0.0000001", [box("10^{-7}"), box("1e-7"), box(r"1 \times 10^{-7}")], [box("0.0000002"), box("0")]),
    ("2^{-100}", [box(r"\frac{1}{2^{100}}")], [box("2^{-101}"), box("0"), box("0.0")]),
    ("1000000", [box("10^6"), "The answer is 1 million."], [box("1000001"), box("1000000.1")]),
    ("2.5", [box(r"2\frac{1}{2}"), "Answer: 2 1/2", box("5/2")], [box("21/2")]),
    (
        r"2\sqrt{2}",
        [box(r"\sqrt8"), box("2.828427"), "Answer: 2√2", r"It is $2\sqrt2$."],
        [box("2"), box("2.83")],
    ),
    ("x^2-1", [box("(x-1)(x+1)"), "The answer is x² − 1."], [box("x^2+1"), box("y^2-1")]),
    ("(1,2)", [box(r"\left( 1, 2 \right)"), "The answer is (1, 2)."], [box("(2,1)")]),
    ("(0.0000001, 1)", [box("(0.00000010,1)")], [box("(0.0000002, 1)")]),
    (r"(0,1) \cup (2,3)", [box(r"(2,3) \cup (0,1)")], [box(r"(0,1) \cup (2,4)")]),
    (r"(3, \frac{\pi}{2})", [box(r"(6/2, \pi/2)")], [box(r"(3, \pi)"), box(r"(3, \pi/2, 0)")]),
    ("[1,2)", [box("[1, 2)")], [box("[1,2]")]),
    (
        "1,-2",
        [box("-2, 1"), r"$\boxed{1}$ and $\boxed{-2}$", "The answer is 1 or -2."],
        [box("1"), box("1,-2,3")],
    ),
    ("y = 2x + 3", [box("y = 3 + 2x")], [box("y = 2x")]),
    (
        r"5\text{ m}",
        [box("5"), box(r"5\,\mathrm{m}"), "The answer is 5 meters.", box(r"500\text{ cm}")],
        [box(r"5\text{ cm}"), "The answer is 5 km.", box(r"5\text{ kg}"), box(r"5\text{ m}^2")],
    ),
    (r"2\pi \text{ cm}^2", [box(r"2\pi"), box(r"2\pi\text{ square centimeters}")], [box(r"2\pi\text{ m}^2")]),
    (r"90^\circ", [box("90"), "The answer is 90°.", box(r"90\text{ degrees}")], [box(r"90\text{ radians}")]),
    ("52_8", [box("52_{8}"), box("52")], [box("52_9")]),
    (
        "5",
        [
            r"\boxed{4}. Wait, that is wrong: \boxed{5}",
            r"\boxed{4}, or rather \boxed{5}",
            "\\boxed{4}\nI made a mistake. The answer is 5.",
            r"\boxed{5} or \boxed{\frac{10}{2}}",
            r"\boxed{5}. The answer is not 4.",
            "The answer is five.",
            box(r"5^{\text{th}}"),
        ],
        [
            r"\boxed{4} or \boxed{5}",
            r"\boxed{4} \boxed{5}",
            r"It could be $\boxed{4}$, or it could be $\boxed{5}$.",
            r"\boxed{5} or 6",
            r"\boxed{5}. Wait, that is wrong: \boxed{4}",
            r"The answer is not $\boxed{5}$",
            box(r"4 \text{ or } 5"),
            box(r"5 \text{ or 6}"),
            box("x = 4, x = 5"),
            box(r"x \neq 5"),
            box("x >= 5"),
            box(r"\pm 5"),
            box(r"5\text{ apples or 6}"),
            box("2 3"),
            "2+3 = 5 *",
            "Perhaps 3, 4 or 5",
            "The answer is not 5",
            "It isn't 5.",
            "First we take 2+3 = 5 and then multiply it by",
            "We take 2+3 = 5 and",
            "We take 2+3 = 5 and then multiply",
        ],
    ),
    (
        "B",
        [
            "The answer is (B).",
            box(r"\text{(B)}"),
            "Answer: B",
            "Answer: B) 12",
            box(r"\textbf{(B)}\ 12"),
            "B",
        ],
        ["The answer is (C).", "The answer is (B) or (C).", "The answer is not B."],
    ),
    (r"\frac23", [box(r"0.\overline{6}"), box("0.666667")], [box(r"0.1\overline{6}")]),
    (r"(2,\infty)", [box("x > 2"), box(r"{(2,\infty)}")], [box(r"x \ge 2")]),
    (r"60\text{ km/h}", [box(r"60\text{ kilometers per hour}")], [box(r"60\text{ miles per hour}")]),
    (r"\frac{1}{2} mgh", [box("mgh/2")], [box(r"\frac12")]),
    ("4:30 p.m.", [box(r"4:30 \text{ PM}")], [box(r"4:30 \text{ a.m.}"), box("2:15 p.m.")]),
    (r"\text{east}", [box("East"), "The answer is east."], [box("seat"), box(r"\text{west}")]),
]


@pytest.mark.parametrize(("gold", "right", "wrong"), VERDICTS, ids=[each[0] for each in VERDICTS])
def test_verdicts(verifier, gold, right, wrong):
    right = [*right, verifier.gold_response(row(gold))]
    responses = [*right, *wrong]
    rewards = verifier.score(row(gold), responses)
    assert [text for text, reward in zip(responses, rewards, strict=True) if reward != (text in right)] == []


@pytest.mark.parametrize(
    ("question", "rewards"),
    [("What percentage is left?", [1, 0]), ("Give it as a decimal.", [0, 1]), ("What is the rate?", [1, 1])],
)
def test_the_question_decides_what_a_percentage_means(verifier, question, rewards):
    assert [verifier.score(row(gold, question), [box(r"25\%")])[0] for gold in ("25", "0.25")] == rewards


@pytest.mark.parametrize(
    ("question", "response", "answer"),
    [
        ("How many will not be sold?", "So, 12 melons will not be sold.", ("12",)),
        ("How many will not be sold?", "The number will not be 12.", ()),
        ("How many will not be sold?", "It is not true that 12 will not be sold.", ()),
        ("Some will not be sold. How many are left?", "So, 12 melons will not be sold.", ()),
        ("What is their average guess?", "Their average guess is 12.", ("12",)),
        ("What is their average guess?", "I guess it is 12.", ()),
        ("What is the minimum score?", "She must score at least 12 points.", ("12",)),
        ("What is her score?", "She must score at least 12 points.", ()),
        ("What is the minimum score?", "She must score at most 12 points.", ()),
        ("How many?", "That gives 3.\nThere are 12 desks at Mrs. Lee's school.", ("12",)),
        ("How many?", "3 pens/week * 4 weeks/month = 12 pens/month", ("12",)),
    ],
)
def test_a_conclusion_may_use_the_questions_words(question, response, answer):
    assert find_answer(response, "conclusion", question) == answer


def test_a_number_of_the_question_is_not_the_conclusion(verifier):
    assert verifier.score(row("18", "What do 3 friends pay?"), ["So 3 friends pay $18."]).tolist() == [1]


def test_reasons(verifier):
    responses = [
        box("5"),
        box("6"),
        "No idea, sorry.",
        " ",
        r"\boxed{4} or \boxed{5}",
        box("5 kg"),
        box("+*"),
        "5",
    ]
    found = verifier.explain(row("5 cm"), responses, np.arange(8) == 7)
    reasons = "|wrong answer|no answer found|empty|several answers|wrong unit|unreadable answer|truncated"
    assert "|".join(found.reasons) == reasons


@pytest.mark.parametrize(
    ("extraction", "rewards"), [("marked", [1, 0, 0]), ("conclusion", [1, 1, 0]), ("last_number", [1, 1, 1])]
)
def test_extraction(extraction, rewards):
    responses = ["#### 5\nIt took 2 steps.", "She has 5 apples.", "She has 3 pears and 5 apples and"]
    assert (
        MathVerifier(MathVerifier.Config(extraction=extraction)).score(row("5"), responses).tolist()
        == rewards
    )


@pytest.mark.parametrize(
    "prompt",
    [
        row("She has 9 * 200 = <<9*200=1800>>1800 eggs.\n#### 1,800"),
        row(r"We get $\boxed{1800}$ after 2 steps."),
        row(r"We get $\boxed{1800}$ or $\boxed{1.8 \cdot 10^3}$."),
        row("A long solution with 2 steps and no marker.", answer=1800),
        row(r"A step gives $\boxed{2}$.", answer="1800"),
        row("7", answer="1800"),
        row(answer=1800.0),
        row(answer=["1800"]),
        row(solution=r"\boxed{1800}"),
        row(reward_model={"style": "rule", "ground_truth": "1800"}),
    ],
)
def test_gold_answers_as_they_are_published(verifier, prompt):
    assert verifier.score(prompt, ["#### 1800", "#### 2"]).tolist() == [1, 0]


def test_a_named_column_is_the_only_one_read():
    named = MathVerifier(MathVerifier.Config(column="info.gold"))
    assert named.columns == ("info",)
    assert named.score(row("7", info={"gold": 0}), ["#### 0", "#### 7"]).tolist() == [1, 0]
    with pytest.raises(RewardError, match=r"no value in 'info\.gold'; it has target, other"):
        named.check_row(row("7", other=1))


@pytest.mark.parametrize(
    "prompt",
    [
        row(),
        row(" "),
        row("She has 3 apples and buys 2 more, so she has 5."),
        row(r"\frac{1}{"),
        row("???"),
        row("Some steps.\n####"),
        row(r"\boxed{}"),
        row(answer=float("nan")),
        row(answer=True),
        row(answer=[1, 2]),
    ],
)
def test_an_unreadable_gold_answer_fails_the_row(verifier, prompt):
    with pytest.raises(RewardError, match="'target'|'answer'"):
        verifier.check_row(prompt)


def test_an_answer_that_hangs_costs_only_itself_in_any_thread():
    hasty = pickle.loads(pickle.dumps(MathVerifier(MathVerifier.Config(cpu_seconds=0.5))))
    with ThreadPoolExecutor(1) as pool:
        found = pool.submit(hasty.explain, row("5"), [box("9^{9^{9^{9}}}"), box(r"\frac{2.5}{0.5}")]).result()
    hasty.close()
    assert found.rewards.tolist() == [0, 1]
    assert found.reasons[0] in ("time limit", "memory limit")


def test_a_worker_that_is_killed_from_outside_is_no_wrong_answer():
    check = limited.LimitedCheck("time:sleep", package="math-verify", kind="math", cpu_seconds=5)
    check.gold_problem(0)
    threading.Timer(0.2, os.kill, (check._worker.pid, signal.SIGKILL)).start()
    with pytest.raises(StageError, match="signal 9"):
        check.gold_problem(60)


@pytest.mark.parametrize(
    "piece",
    ["\\boxed{", "answer: ", "1,", "1", "$", " ", "\\(", "\\[", "\\text{a}", "1+", "a ", "#", "\n", "<<"],
)
def test_degenerate_responses_are_read_quickly(piece):
    start = time.process_time()
    for prefix in ("", "Answer: it is 1", "So it is "):
        find_answer(prefix + piece * 20_000 + "x.", "conclusion")
    assert time.process_time() - start < 3


def test_the_library_is_in_the_fingerprint_and_may_be_missing(monkeypatch):
    assert MathVerifier.Config().identity()["math_verify"].startswith("0.")
    assert limited.installed_version("no-such-package") is None
    monkeypatch.setattr(limited.importlib.util, "find_spec", lambda name: None)
    with pytest.raises(MissingPackageError, match=r"pip install .*\[verify\]"):
        MathVerifier(MathVerifier.Config()).setup()


def published(name):
    path = public_file(name)
    with gzip.open(path, "rt") as lines:
        return [json.loads(line) for line in lines]


def test_all_labels_of_gsm8k_solutions(verifier):
    agreed = []
    for each in published("gsm8k-labelled-solutions"):
        labelled = [value for value in each.values() if isinstance(value, dict)]
        rewards = verifier.score(
            row(each["ground_truth"], each["question"]), [s["solution"] for s in labelled]
        )
        agreed += [reward == s["is_correct"] for reward, s in zip(rewards, labelled, strict=True)]
    assert sum(agreed) == len(agreed) == 5276


def test_all_solutions_of_math500(verifier):
    rows = published("math500")
    failed = [
        each["answer"]
        for each in rows
        if not verifier.score(row(each["answer"], each["problem"]), [each["solution"]])[0]
        or not verifier.score(row(each["solution"], each["problem"]), [box(each["answer"])])[0]
    ]
    assert (len(rows), failed) == (500, [])


def test_labels_of_sampled_math_solutions(verifier):
    """Nine of the 800 labels call an answer wrong that differs from the gold answer only in its LaTeX."""
    disputed = [
        (each["answer"], label)
        for each in published("math-scored-samples")
        for reward, label in zip(
            verifier.score(row(each["answer"], each["question"]), each["responses"]),
            each["correct"],
            strict=True,
        )
        if reward != label
    ]
    assert disputed == [(r"\text{4:30 p.m.}", False)] * 8 + [("10{,}000", False)]
