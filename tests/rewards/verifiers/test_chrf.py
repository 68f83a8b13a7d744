import pytest

import rayflow
from rayflow.config import RunConfig


def test_the_closest_reference_counts():
    row = {"question": "Describe it.", "answer": ["The pool opens at nine.", "abcd"]}
    # "ab" against "abcd": precision 1, and recall (2/4 + 1/3) / 2 over the two orders that it has.
    rewards = rayflow.score(
        {"kind": "chrf", "word_order": 0, "beta": 1}, row, ["The pool opens at nine.", "ab", "xyz"]
    )
    assert rewards == pytest.approx([1, 10 / 17, 0])


def test_its_responses_are_selected_by_rejection_sampling():
    config = RunConfig.model_validate(
        {"name": "a", "model": "m", "prompts": {"train": {"path": "p"}}, "reward": "chrf"}
    )
    assert config.select.kind == "rejection"
