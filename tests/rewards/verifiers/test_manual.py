"""The examples of the verifiers' page."""

import re

import pytest
import yaml

from tests.readme import GUIDES, ROOT
from tests.rewards.verifiers.test_small_verifiers import made, row

pytest.importorskip("math_verify")
PAGE = GUIDES[ROOT / "rayflow/docs/verify-answers.md"]
EXAMPLES = {
    "math": (row("18"), "#### 18"),
    "exact": (row("Paris"), "Answer: PARIS"),
    "choice": (row(answer=1), "B"),
    "json_schema": (row(), '{"name": "Ada", "age": 36}'),
}
FURTHER_VERDICTS = [
    ("18", "**Answer:** $18.00", 1, ""),
    ("5", r"\boxed{4}. No, it is \boxed{5}", 1, ""),
    ("5", r"\boxed{+*}", 0, "unreadable answer"),
    (r"\frac{1}{2}", r"\boxed{\frac{2}{4}}", 1, ""),
    (r"\frac{1}{3}", r"\boxed{0.333333}", 1, ""),
    (r"5\text{ m}", r"\boxed{5\text{ cm}}", 0, "wrong unit"),
]


@pytest.mark.parametrize("kind", EXAMPLES)
def test_the_settings_score_as_shown(kind):
    (block,) = re.findall(rf"```yaml\n(reward:\n  kind: {kind}\n.*?)```", PAGE, re.S)
    prompt, right = EXAMPLES[kind]
    assert made(**yaml.safe_load(block)["reward"]).score(prompt, [right, "7"]).tolist() == [1, 0]


def test_the_table_of_verdicts():
    table = re.findall(r"^\| `(.+?)` \| `(.+?)` \| ([01]) \| ?(.*?) ?\|$", PAGE, re.M)
    table += FURTHER_VERDICTS
    assert len(table) > 10
    verifier = made("math")
    for gold, response, reward, reason in table:
        found = verifier.explain(row(gold), [response])
        assert (found.rewards[0], found.reasons[0]) == (int(reward), reason), response
    verifier.close()
