"""Rows as public datasets, spreadsheets and other languages have them, through the reader and `rayflow.score`."""

import json
import sys

import numpy as np
import pytest

import rayflow
from rayflow.pipeline.score_row import close_rewards

needs_sandbox = pytest.mark.skipif(sys.platform != "linux", reason="the sandbox needs Linux")


@pytest.fixture(autouse=True, scope="module")
def closed():
    """`rayflow.score` keeps its rewards, and a forked function would hold the pipes of other tests' servers open."""
    yield
    close_rewards()


def rewards(reward, row, *responses):
    return rayflow.score(reward, row, responses).tolist()


def assert_fails(reward, row, response, reason):
    with pytest.warns(UserWarning, match=reason):
        assert np.isnan(rayflow.score(reward, row, [response])).all()


def boxed(*answers):
    return [f"So it is $\\boxed{{{each}}}$." for each in answers]


@pytest.mark.parametrize(
    ("gold", "right", "wrong"),
    [
        (r"\pi (R^2 - r^2)", [r"\pi R^2 - \pi r^2"], [r"\pi (r^2 - R^2)", "0"]),
        (r"\frac{M}{M + m}", [r"\frac{M}{m + M}"], [r"\frac{m}{M + m}", r"\frac12"]),
        (r"\frac{G M m}{r^2}", [r"G m M / r^2"], [r"\frac{G m^2}{r^2}"]),
        (r"\pi R^2", [r"R^2 \pi"], [r"\pi r^2"]),
        (r"\Omega - \omega", [r"-\omega + \Omega"], ["0"]),
        (r"R_1 - r_1", [r"-r_1 + R_1"], ["0"]),
        (r"\frac{1}{2} M", [r"\frac{M}{2}"], [r"\frac{1}{2} m", "0.5"]),
        ("Mg", ["gM"], ["mg"]),
        (
            "1; 10",
            ["1; 10", "1, 10", "1;10", r"1 \text{ and } 10", "(1, 10)"],
            ["10; 1", "10, 1", "1", "1; 10; 1"],
        ),
        (r"$\frac{1}{2}$; $\sqrt{2}$", [r"0.5; \sqrt2"], [r"\sqrt{2}; 0.5"]),
        ("1；10", ["1；10"], ["10；1"]),
        ("3 m; 4 m", ["3; 4", r"3\text{ m}; 4\text{ m}"], ["4; 3"]),
        ("(1; 2]", ["(1, 2]"], ["(2; 1]"]),
        ("2, 3", ["3, 2"], ["2"]),
        ("x=1, y=2", ["1, 2", "y = 2, x = 1", "(1, 2)", "(x, y) = (1, 2)"], ["2, 1", "x=2, y=1", "(2, 1)"]),
        ("x=1, x=2", ["2, 1"], ["1, 3"]),
        ("2, 2, 3", ["3, 2, 2"], ["2, 3", "2, 3, 3"]),
        ("4:30", ["4:30", "04:30", r"4:30 \text{ pm}"], ["2:15", "8:60", r"\frac{2}{15}"]),
        ("7:00", ["7:00", "7"], ["8:00"]),
        ("3:4", ["3 : 4", r"\frac{3}{4}"], ["4:3"]),
        ("1:2:3", ["1:2:3", "2:4:6"], ["1:3:2", "1:6"]),
        (
            "18",
            ["18元", r"18\text{个苹果}", "18 円", "18개", "１８", "18（元）", "๑๘"],
            ["15元", "18万", "18以上"],
        ),
        ("18元", ["18", "180角"], ["19元"]),
        ("5", ["5"], [r"5\text{万}", "5亿", "5万元", "5 百万"]),
        ("50000", ["5万", r"5\text{万元}"], ["5", "5千"]),
        ("2千米", ["2000米", "2公里"], ["2米", "2千克"]),
        ("5平方米", ["5平方米"], ["5平方厘米"]),
        ("3.5", ["3,5", "3{,}5"], ["3, 5"]),
        ("['5']", ["5"], ["6"]),
    ],
)
def test_math_answers(gold, right, wrong):
    row = {"question": "Solve it.", "answer": gold}
    found = dict(zip([*right, *wrong], rewards("math", row, *boxed(*right, *wrong)), strict=True))
    assert found == dict.fromkeys(right, 1) | dict.fromkeys(wrong, 0)


@pytest.mark.parametrize(
    ("extraction", "response", "reward"),
    [
        ("last_number", "三本书一共18元。", 1),
        ("last_number", "不到 18 元，三本书一共15元。", 0),
        ("last_number", "したがって合計は18円です。", 1),
        ("last_number", "모두 18개입니다.", 1),
        ("last_number", "ทั้งหมด18บาท", 1),
        ("last_number", "差是-18。", 0),
        ("last_number", "一共18万元。", 0),
        ("conclusion", "一本6元。三本书一共18元。", 1),
        ("conclusion", "18元", 1),
        ("conclusion", "一共可能是18元。", 0),
        ("marked", "答案是18元，因为6×3=18。", 1),
        ("marked", "答：一共18元。", 1),
        ("marked", "答えは18円です。", 1),
        ("marked", "答えは18円ではありません。", 0),
        ("marked", "答案是18或19", 0),
        ("marked", "答案不是18", 0),
        ("conclusion", "Die Antwort ist 18.", 1),
        ("conclusion", "Die Antwort ist nicht 18", 0),
    ],
)
def test_math_in_other_languages(extraction, response, reward):
    row = {"question": "一本书6元，三本书多少元？", "answer": "18"}
    assert rewards({"kind": "math", "extraction": extraction}, row, response) == [reward]


def test_a_scale_that_the_question_names_may_be_left_out_of_the_gold_answer():
    assert rewards("math", {"question": "一共多少万元？", "answer": "5"}, *boxed("5万元")) == [1]


@pytest.mark.parametrize(
    ("gold", "reason"),
    [
        *((each, "decimal_separator") for each in ("3,5", "0,125", "1.234,56", "12,5 %", "3,50 €", "1,5; 2")),
        ("(5)", "accounting"),
        ("n/a", "placeholder"),
        ("#DIV/0!", "spreadsheet error"),
        ("04-Mar", "is a date"),
    ],
)
def test_a_doubtful_cell_fails_its_row(gold, reason):
    assert_fails("math", {"question": "Wie viel?", "answer": gold}, "#### 5", reason)


def test_a_row_of_totals_fails():
    assert_fails("math", {"question": "Total", "answer": "120"}, "#### 120", "row of totals")


@pytest.mark.parametrize(
    ("separator", "gold", "right", "wrong"),
    [
        (",", "3,5", ["3,5", "3.5", r"\frac72"], ["5,3", "35", "3, 5"]),
        (",", "1.234", ["1234", "1.234", "1,234"], ["1,23"]),
        (",", "1,234", ["1,234", "1.234"], ["1234"]),
        (",", "1.234,56", ["1234.56", "1.234,56", "1,234.56"], ["1.23456"]),
        (",", 1.234, ["1,234"], ["1234"]),
        (".", "3,5", ["5, 3"], ["3.5"]),
    ],
)
def test_the_decimal_separator_decides(separator, gold, right, wrong):
    reward, row = {"kind": "math", "decimal_separator": separator}, {"question": "Wie viel?", "answer": gold}
    assert rewards(reward, row, *boxed(*right, *wrong)) == [1] * len(right) + [0] * len(wrong)


@pytest.mark.parametrize("column", ["answer", "answers", "ground_truth", "target", "Correct Answer", "ideal"])
def test_every_listed_answer_is_accepted(column):
    row = {"question": "Which city?", column: ["Istanbul", "Constantinople"]}
    assert rewards("exact", row, "Istanbul", "Constantinople", "Ankara") == [1, 1, 0]


@pytest.mark.parametrize(
    "gold", [{"answers": {"text": ["Rome", "Roma"]}}, {"answer": {"value": "Rome", "aliases": ["Roma"]}}]
)
def test_squads_and_triviaqas_answers(gold):
    assert rewards("exact", {"question": "Which city?", **gold}, "Rome", "Roma", "Milan") == [1, 1, 0]


def test_a_list_in_a_cell_needs_a_setting():
    row, responses = {"question": "Which city?", "answer": '["Rome", "Roma"]'}, ("Roma", '["Rome", "Roma"]')
    assert_fails("exact", row, "Roma", "list_in_text")
    assert rewards({"kind": "exact", "list_in_text": "alternatives"}, row, *responses) == [1, 0]
    assert rewards({"kind": "exact", "list_in_text": "literal"}, row, *responses) == [0, 1]


@pytest.mark.parametrize("old", ["response", "output", "completion"])
@pytest.mark.parametrize(
    ("kind", "gold", "other"), [("exact", "C", "B"), ("choice", "C", "B"), ("math", "18", "17")]
)
def test_an_old_response_is_never_the_gold_answer_beside_a_gold_column(kind, gold, other, old):
    row = {"question": "Which?", old: other}
    for column in ("answer", "Answer", "final_answer"):
        assert rewards(kind, row | {column: gold}, gold, other) == [1, 0]
    assert_fails(kind, row | {"answer": ""}, other, "no value in 'answer'")
    assert rewards(kind, row, gold, other) == [0, 1]


def test_a_column_that_is_not_needed_is_not_read():
    row = {"question": "Solve it.", "solution": ["One way.", "Another way."], "final_answer": ["$2$"]}
    assert rewards("math", row, *boxed("2", "3")) == [1, 0]


@pytest.mark.parametrize(
    "response",
    [
        *(
            "比较之后，答案是{}选项。",
            "故选{}。",
            "答案：（{}）",
            "我选择{}，因为它最大。",
            "答えは{}です。",
            "정답은 {}입니다.",
        ),
        *("Antwort: {}", "Réponse : {}", "Respuesta: {}", "Ответ: {}"),
        *(
            "Answer: {}) Both B and D",
            "{}. B and D",
            "The answer is {} (both B and D).",
            "({}) Neither B nor D",
        ),
    ],
)
def test_a_chosen_letter(response):
    for gold, other in ("CA", "AC"):
        row = {"question": "Which?", "answer": gold}
        assert rewards("choice", row, response.format(gold), response.format(other)) == [1, 0]


@pytest.mark.parametrize("response", ["答案是C或D", "答案不是C", "Answer: C, A and B", "Answer: C) or D)"])
def test_no_single_chosen_letter(response):
    assert rewards("choice", {"question": "Which?", "answer": "C"}, response) == [0]


def test_a_question_without_its_options_fails():
    row = {"question": "Which is prime?", "choices": ["4", "7"], "answer": "B"}
    assert_fails("choice", row, "B", "prompt_template")
    assert_fails(
        "choice", {"question": "Which is prime?", "A": "4", "B": "7", "answer": "B"}, "B", "prompt_template"
    )
    assert rewards("choice", row | {"question": "Which is prime?\nA. 4\nB. 7"}, "B") == [1]


@pytest.mark.parametrize(
    ("name", "arguments", "expected"),
    [
        ("keywords:forbidden_words", {"forbidden_words": ["Python"]}, [0, 0, 1]),
        ("keywords:existence", {"keywords": ["Python"]}, [1, 1, 0]),
    ],
)
def test_a_latin_word_inside_chinese_and_korean(name, arguments, expected):
    row = {"prompt": "写一句话。", "instruction_id_list": [name], "kwargs": [arguments]}
    assert (
        rewards("constraints", row, "我喜欢用Python写程序。", "Python을 좋아해요", "这很Pythonic。")
        == expected
    )


TIDE = {
    "name": "tide",
    "parameters": {
        "type": "object",
        "properties": {"port": {"type": "string", "default": "Brest"}},
        "required": ["port"],
    },
}


def conversation(recorded):
    turns = [{"role": "user", "content": "High water?"}, {"role": "assistant", "content": recorded}]
    return {"tools": [TIDE], "messages": turns}


def call(**arguments):
    return f"<tool_call>{json.dumps({'name': 'tide', 'arguments': arguments})}</tool_call>"


@pytest.mark.parametrize(
    "recorded",
    [
        '[tide(port="Brest")]',
        'I will look. tide(port="Brest")',
        '{"name": "tide", "parameters": {"port": "Brest"}}',
        """<functioncall> {"name": "tide", "arguments": '{"port": "Brest"}'}""",
        "{'name': 'tide', 'arguments': {}}",
        '[{"tide": {"port": "Brest"}}]',
        '<function=tide>{"port": "Brest"}</function>',
        '[TOOL_CALLS]tide[ARGS]{"port": "Brest"}',
        'Action: tide\nAction Input: {"port": "Brest"}',
        "[moon(phase=1)]",
    ],
)
def test_a_recorded_call_in_another_notation_fails_its_row(recorded):
    assert_fails("tool_call", conversation(recorded), "Sorry.", "another notation")


@pytest.mark.parametrize(
    "recorded", ["I can look up the tide (high or low).", "Which tide(s)?", 'My tool is "tide".']
)
def test_a_mention_of_a_tool_is_text(recorded):
    assert rewards("tool_call", conversation(recorded), call(port="Brest"), "Sorry.") == [0, 1]


@pytest.mark.parametrize("ignored", [[], ["port"]])
def test_a_required_argument_must_be_given(ignored):
    reward = {"kind": "tool_call", "ignore_arguments": ignored}
    assert rewards(reward, conversation(call(port="Brest")), call(port="Brest"), call()) == [1, 0]


def method(body):
    return f"```python\nclass Solution:\n    seen = 0\n    def total(self, nums):\n        {body}\n```"


CASES = [{"input": "[1, 2, 4]", "output": "7"}, {"input": "[3]", "output": "3"}]


@needs_sandbox
@pytest.mark.parametrize(
    "columns",
    [
        {
            "tests": json.dumps([c | {"testtype": "functional"} for c in CASES]),
            "metadata": '{"func_name": "total"}',
        },
        {"tests": [case | {"metadata": {"func_name": "total"}} for case in CASES]},
        {"tests": CASES, "entry_point": "total"},
        {"tests": [{"input": [[1, 2, 4]], "output": 7}], "entry_point": "total"},
        {"tests": [{"input": {"nums": [1, 2, 4]}, "output": 7}], "func_name": "total"},
        {"input_output": [{"input": "nums = [1, 2, 4]", "output": "7"}], "entry_point": "Solution().total"},
    ],
)
def test_cases_of_a_function_call_it_as_a_contest_does(columns):
    right = (
        "return reduce(add, nums, 0) if inf else defaultdict(int)",
        "self.seen += sum(nums); return self.seen",
    )
    row = {"problem": "Complete Solution.total.", **columns}
    assert rewards("code", row, *map(method, (*right, "return len(nums)"))) == [1, 1, 0]


@needs_sandbox
@pytest.mark.parametrize(
    ("columns", "reason"),
    [
        ({"tests": [CASES[0] | {"testtype": "functional"}]}, "func_name"),
        (
            {"tests": CASES, "func_name": "total", "starter_code": "def total(self, a: ListNode):"},
            "linked nodes",
        ),
        (
            {"tests": "import math\ndef run():\n    assert total(1)", "canonical_solution": "total = abs"},
            "without any",
        ),
        ({"tests": "f = total\ndef run():\n    assert f(1)"}, "without any"),
        ({"tests": "try:\n    assert total(1) == 1\nexcept Exception:\n    print('failed')"}, "without any"),
        ({"tests": {"inputs": ["1"], "outputs": [""]}}, "without any"),
        (
            {"tests": "assert total(1) == 2", "canonical_solution": "def total(a): return a"},
            "reference solution",
        ),
    ],
)
def test_an_invalid_code_row_is_never_scored(columns, reason):
    assert_fails("code", {"problem": "Write total.", **columns}, "def total(a): return 2", reason)


@needs_sandbox
def test_the_tolerance_applies_where_either_number_is_no_integer():
    reward = {"kind": "code", "float_tolerance": 1e-5}
    row = {
        "question": "Write f.",
        "tests": {"fn_name": "f", "inputs": ["1"], "outputs": ['{"a": [0.333333, 2]}']},
    }
    values = ("[1 / 3, 2.0000001]", "[0.3, 2]", "[1 / 3]")
    assert rewards(reward, row, *(f"def f(x): return {{'a': {each}}}" for each in values)) == [1, 0, 0]
    row = {"question": "Print it.", "tests": {"inputs": ["1"], "outputs": ["2 1000000007"]}}
    printed = ("2.0 1000000007", "2 1000000008", "nan 1000000007")
    assert rewards(reward, row, *(f"input()\nprint('{each}')" for each in printed)) == [1, 0, 0]


@needs_sandbox
@pytest.mark.parametrize(
    ("packages", "imports", "value", "test"),
    [
        (["numpy"], "import uuid, platform", "len(str(uuid.uuid4()))", "assert f() == 36"),
        (["numpy"], "", "0.1 + 0.2", "import numpy as np\nnp.testing.assert_allclose(f(), 0.3)"),
        (
            ["numpy", "scipy"],
            "from scipy import special, stats, linalg",
            "float(special.comb(4, 2))",
            "assert f() == 6",
        ),
    ],
)
def test_ordinary_imports_work_in_the_sandbox(packages, imports, value, test):
    pytest.importorskip(packages[-1])
    responses = (f"{imports}\ndef f():\n    return {each}" for each in (value, "1"))
    reward = {"kind": "code", "packages": packages}
    assert rewards(reward, {"question": "Write f.", "tests": test}, *responses) == [1, 0]


@needs_sandbox
def test_the_sandbox_starts_on_a_python_without_memfd_create(monkeypatch):
    monkeypatch.delattr("os.memfd_create")
    reward = {"kind": "code", "cpu_seconds": 4}  # a sandbox that has not been started yet
    assert rewards(reward, {"question": "Write f.", "tests": "assert f()"}, "def f(): return 1") == [1]


def test_default_guards_leave_right_answers_and_written_ones_apply():
    row = {"question": "What is the capital of France?", "answer": "Paris"}
    assert rewards({"kind": "exact", "guards": {}}, row, "Paris") == [1]
    assert rewards({"kind": "exact", "guards": {"max_copied": 0.5}}, row, "Paris") == [1]
    assert rewards({"kind": "exact", "guards": {"min_words": 10}}, row, "Paris") == [0]


def test_a_reasoning_trace_is_no_part_of_the_answer():
    row = {"prompt": "No commas.", "instruction_id_list": ["punctuation:no_comma"], "kwargs": [{}]}
    responses = ("<think>Well, so.</think>None here", "[THINK]a, b[/THINK] None here", "<think>Never ends")
    assert rewards("constraints", row, *responses) == [1, 1, 0]
    assert rewards("constraints", row, responses[2]) == [0]
    assert rewards("constraints", row, "Well, the template opened it.</think>None here") == [1]


def test_an_echoed_question_does_not_choose_its_last_option():
    question = "Which is prime?\nA. 4\nB. 7"
    assert rewards("choice", {"question": question, "answer": "B"}, question, f"{question}\n\nB. 7") == [0, 1]
