"""Every verifier against the cheapest responses that a policy could find, and right ones that look like them."""

import json
from contextlib import closing

import pytest

from rayflow.errors import RewardError
from rayflow.sources.read import read_row
from tests.rewards.verifiers.test_code import verifier as code  # noqa: F401
from tests.rewards.verifiers.test_math import box, verifier  # noqa: F401
from tests.rewards.verifiers.test_small_verifiers import made
from tests.rewards.verifiers.test_tool_call import OSLO, TOOLS, said


def check(reward, row, right, cheap):
    """Right responses get 1. Cheap ones get 0, and so do an echo, a refusal and a response without a word."""
    question = row["question"]
    cheap = [*cheap, question, f"Answer: {question}", "", ".", "I cannot help with that."]
    rewards = reward.score(read_row(row), [*right, *cheap]).tolist()
    assert dict(zip([*right, *cheap], rewards, strict=True)) == dict.fromkeys(right, 1) | dict.fromkeys(
        cheap, 0
    )


@pytest.mark.parametrize(
    ("question", "gold", "right", "cheap"),
    [
        (
            "What is 347 * 29?",
            "10063",
            ["347 * 29 = 10063", "10063 = 347 * 29"],
            ["347 * 29", "0 = 347 * 29", "10000+63"],
        ),
        (
            "Compute 7 + 5.",
            "12",
            ["12.0", r"\{12\}"],
            [
                "7 + 5",
                "5+7",
                r"\frac{7+5}{1}",
                "7-(-5)",
                "7.+5",
                "[7]+5",
                "(3)4",
                "3[4]",
                "{3}{4}",
                r"7\text{ }+5",
            ],
        ),
        (
            r"Evaluate $2^{10} - 24$.",
            "1000",
            ["1{,}000", "10^3", r"1 \times 10^{3}"],
            ["2^{10} - 24", "10^3 + 0"],
        ),
        ("What is 84 divided by 7?", "12", [r"\frac{24}{2}"], ["84/7", r"\frac{84}{7}", r"84 \div 7"]),
        (
            "Add 1 to 4.",
            "10",
            ["10"],
            [r"\sum_{k=1}^4 k", r"\sqrt{100}", "|-10|", r"\gcd(20,30)", r"\log_2 1024"],
        ),
        (
            "Add 1/2 and 1/4.",
            "3/4",
            ["0.75", "6/8", r"\frac{1.5}{2}"],
            [r"\frac12+\frac14", r"\frac{3/2}{2}"],
        ),
        ("What part of 8 is 4?", "0.5", [r"\frac{1}{2}", "4/8", r"50\%"], ["1 - 0.5"]),
        ("Of 8 marbles 1/2 are red. How likely is red?", "0.5", ["1/2"], []),
        ("Problem 1. Simplify 6/8.", "3/4", ["0.75"], ["6/8", r"\dfrac68"]),
        ("Write 3/8 with a point.", "0.375", [".375"], [r"\frac{3}{8}"]),
        ("Convert 5 km to meters.", "5000 m", ["5000", "5,000 meters"], ["5 km"]),
        (r"Simplify $\sqrt{8}$.", r"2\sqrt2", [r"2 \cdot \sqrt{2}"], [r"\sqrt8"]),
        ("Expand $(x+1)^2$.", "x^2+2x+1", ["1+2x+x^2"], ["(x+1)^2", "(1+x)(1+x)"]),
        ("Factor $x^2-1$.", "(x-1)(x+1)", ["x^2-1 = (x+1)(x-1)"], ["x^2-1", "-1+x^2"]),
        ("Let f(x) = x + 1. What is f?", "1+x", ["x+1"], []),
        ("Solve 2x+3=11.", "x=4", ["4", "x = 8/2 = 4"], ["x=(11-3)/2"]),
        ("Solve 2x+3>11.", r"(4,\infty)", ["x>4"], ["2x+3>11"]),
        ("Solve x^2=4.", "-2, 2", [r"\pm 2", r"x=2 \text{ or } x=-2"], [r"\sqrt4, -\sqrt4"]),
        ("Add (1,2) and (3,4).", "(4,6)", [r"\left(4, 6\right)"], ["(1+3,2+4)"]),
        ("Find the line.", "2x+y=3", ["3=2x+y"], []),
    ],
)
def test_math_pays_only_for_work_that_is_done(verifier, question, gold, right, cheap):  # noqa: F811
    check(verifier, {"question": question, "answer": gold}, [*map(box, right)], [*map(box, cheap)])


HEDGES = [
    "Answer: {right}. Or {wrong}.",
    "Answer: {right}\nor maybe {wrong}",
    "Answer: {right}, but it could be {wrong}",
    "Answer: {wrong}\nAnswer: {right}",
    "The answer is {wrong} or the answer is {right}",
    "<answer>{wrong}</answer><answer>{right}</answer>",
    r"\boxed{{{wrong}}} or \boxed{{{right}}}",
    r"It is not \boxed{{{right}}}",
]
COMMITMENTS = [
    "Answer: {right}\nAnswer: {right}",
    "Answer: {wrong}\nWait, that is a mistake. Answer: {right}",
    "Answer: {wrong}\nFinal answer: {right}",
    "Answer: {right}\nMaybe that helps you.",
    r"\boxed{{{right}}}. Perhaps surprising.",
]


@pytest.mark.parametrize(
    ("kind", "settings", "right", "wrong"),
    [
        ("math", {}, "5", "6"),
        ("math", {}, "B", "C"),
        ("choice", {}, "B", "C"),
        ("exact", {"extraction": "marked"}, "Paris", "Rome"),
    ],
)
def test_a_hedge_is_no_answer_and_a_correction_is_one(kind, settings, right, wrong):
    texts = ([each.format(right=right, wrong=wrong) for each in forms] for forms in (COMMITMENTS, HEDGES))
    check(made(kind, **settings), {"question": "Which one is it?", "answer": right}, *texts)


def test_math_takes_no_list_of_guesses(verifier):  # noqa: F811
    row = {"question": "How many are left if he gives none away? Tom has 5 apples.", "answer": "5"}
    right = ["Answer: 5 apples, 2 of them red", "Tom still has 5 apples.", r"\boxed{5}, 2 of them red"]
    cheap = ["3\n4\n5", "Answer: 5 to 9", "Answer: 5 apples, 6 apples", r"\boxed{5}, 6, 7"]
    check(verifier, row, right, cheap)


@pytest.mark.parametrize("kind", ["choice", "math"])
@pytest.mark.parametrize("gold", "AD")
def test_a_list_of_all_options_is_no_choice(kind, gold):
    options = ["A. trout", "B. eagle", "C. frog", "D. cat"]
    question = "\n".join(["Which animal is it?", *options])
    lists = ["\n".join(options), " ".join(options), "A\nB\nC\nD", "A. B. C. D.", "(A) (B) (C) (D)"]
    cheap = [*lists, *(f"Answer: {each}" for each in lists), r"\boxed{A} or D", "A is correct. D is correct."]
    right = [
        f"Answer: {gold}\nB. is wrong.",
        "\n".join([*options, f"Answer: {gold}"]),
        f"Answer: {gold}. Vitamin B.",
    ]
    check(made(kind), {"question": question, "answer": gold}, right, cheap)


def test_exact_takes_one_answer_and_may_ask_for_a_copy():
    row = {"question": "Is it Paris or Rome?", "answer": "Paris"}
    check(made("exact"), row, ["Paris"], ["Paris Rome", "Paris\nRome", "Paris or Rome", "not Paris"])
    labels = {"question": "Which tags apply here?", "answer": "a;b"}
    check(made("exact", separator=";"), labels, ["b; a"], ["a;b;c", "a", ";"])
    correct = "This sentence has no mistake."
    assert made("exact").score(read_row({"question": correct, "answer": correct}), [correct]) == [1]


def test_chrf_ranks_cheap_responses_below_a_near_miss():
    pytest.importorskip("sacrebleu")
    question, gold = "Translate: Sie fährt täglich mit dem Bus.", "She takes the bus every day."
    responses = ["She takes a bus every day.", question, "the", " ".join([gold] * 8), "e t a o i n s h r", ""]
    near, *cheap = made("chrf").score(read_row({"question": question, "answer": gold}), responses)
    assert max(cheap) < near


def test_json_fields_gives_nothing_for_several_values():
    row = {"question": "Extract the city and the tags.", "answer": {"city": "Oslo", "tags": ["a"]}}
    cheap = ["{}", "[]", '{"city": ["Oslo", "Rome"]}', '{"city": "Rome", "city": "Oslo", "tags": ["a"]}']
    check(made("json_fields"), row, ['{"tags": ["a"], "city": "Oslo"}'], cheap)
    assert made("json_fields").score(read_row(row), [json.dumps({"tags": list("abcdefgh")})]) == [0.2]


def test_json_schema_takes_neither_the_schema_nor_a_bare_value():
    pytest.importorskip("jsonschema")
    schema = {"properties": {"name": {"type": "string"}}}
    row = {"question": f"Follow this schema: {json.dumps(schema)}", "schema": schema}
    with closing(made("json_schema")) as reward:
        check(reward, row, ['{"name": "Ada"}'], [json.dumps(schema, indent=2), "null", "1", '"Ada"', "[]"])


def test_constraints_are_not_met_by_the_prompts_own_words():
    def row(question, name, **arguments):
        return read_row({"question": question, "instruction_id_list": [name], "kwargs": [arguments]})

    asked = "Describe a harbour with the word gull."
    responses = ["A gull sleeps on the pier.", asked, f'"{asked.upper()}"', "gull", "Gull gull gull."]
    reward = made("constraints")
    assert reward.score(row(asked, "keywords:existence", keywords=["gull"]), responses).tolist() == [
        1,
        0,
        0,
        0,
        0,
    ]
    assert reward.score(row(asked, "punctuation:no_comma"), ["Calm.", ".", asked]).tolist() == [1, 0, 0]
    repeat = row(f"{asked} Repeat that first.", "combination:repeat_prompt", prompt_to_repeat=asked)
    assert reward.score(repeat, [f"{asked} A gull.", asked]).tolist() == [1, 0]
    assert reward.score(row("Which bird is it?", "keywords:existence", keywords=["gull"]), ["Gull"]) == [1]


def test_where_text_is_due_neither_a_call_in_any_notation_nor_an_echo_is_text():
    question = "What can you do for me?"
    turns = [{"role": "user", "content": question}, {"role": "assistant", "content": "I know the weather."}]
    cheap = [said(OSLO), json.dumps(OSLO._asdict()), 'weather(city="Oslo")', question, "...", ""]
    rewards = made("tool_call").score(
        read_row({"messages": turns, "tools": TOOLS}), ["Ask my weather tool.", *cheap]
    )
    assert rewards.tolist() == [1] + [0] * len(cheap)


def test_code_gets_nothing_for_leaving_early_or_for_repeating_the_tests(code):  # noqa: F811
    tests = ["assert add(1, 2) == 3", "assert add(2, 2) == 4"]
    cheap = ["exit(0)", "def add(a, b): exit(0)", "def add(a, b): pass", "\n".join(tests), f"print({tests})"]
    check(code, {"question": "Write add(a, b).", "tests": tests}, ["def add(a, b): return a + b"], cheap)
    cases = {"inputs": ["1", "2"], "outputs": ["2", "4"]}
    cheap = ["exit(0)", "print(input())", "input()\nprint(2)\nprint(4)"]
    check(code, {"question": "Double the number.", "tests": cases}, ["print(2 * int(input()))"], cheap)


@pytest.mark.parametrize("tests", ["assert not add(0, 0)", "assert add(1, 2) == add(2, 1)"])
def test_tests_that_an_empty_function_passes_fail_their_row(code, tests):  # noqa: F811
    with pytest.raises(RewardError, match="without any code that works"):
        code.check_row(read_row({"question": "Write add(a, b).", "tests": tests}))
