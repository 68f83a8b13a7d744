import pytest

from rayflow.core.rows import Prompt
from rayflow.sources.decontaminate import Benchmarks

INSTRUCTION = (
    "Solve the following problem step by step. The last line of your response should be of the form Answer: X "
    "where X is the answer to the problem. Remember to put your answer on its own line after the word Answer. "
)
QUESTIONS = [
    "How many primes lie between one hundred and two hundred?",
    "Find the area of a regular hexagon with sides of length six.",
    "Compute 17 squared.",
]


def holds(benchmarks, text):
    return bool(benchmarks.found_in(Prompt(prompt_id="", prompt=text, messages=(), target=None)))


def test_an_instruction_that_the_questions_share_is_no_part_of_them():
    benchmarks = Benchmarks((INSTRUCTION + each, "aime") for each in QUESTIONS)
    for other in ("A farmer has twelve cows and sells five of them. How many are left?", "Compute 17 cubed."):
        assert not holds(benchmarks, INSTRUCTION + other)
    assert all(holds(benchmarks, text) for each in QUESTIONS for text in (each, INSTRUCTION + each))


@pytest.mark.parametrize(
    ("question", "instruction", "other"),
    [
        (
            "小明有15个苹果，吃了3个，还剩多少个？",
            "请逐步推理并给出答案。",
            "学校买来40本书，分给5个班，每班多少本？",
        ),
        (
            "りんごが15個あります。残りは何個ですか",
            "順番に考えてください",
            "本が40冊あります。一人何冊ですか",
        ),
    ],
)
def test_a_question_without_spaces_is_found_before_an_instruction(question, instruction, other):
    benchmarks = Benchmarks([(question, "cmath")])
    assert holds(benchmarks, question + instruction) and not holds(benchmarks, other + instruction)
