import pytest

import rayflow

ROW = {
    "question": "Extract.",
    "answer": {"city": "Rome", "days": [1, 2], "at": {"late": True}, "state": None},
}


@pytest.mark.parametrize(
    ("response", "reward"),
    [
        ('```json\n{"at": {"late": true}, "days": [2, 1.0], "city": "Rome"}\n```', 1),
        ('{"city": "Rome"}', 2 / 5),
        ('{"city": "Rome", "days": [1, 2], "at": {"late": 1}}', 3 / 4),
        ('{"city": "Rome", "days": [1, 2, 2], "at": {"late": true}}', 8 / 9),
        ('{"state": "Rome"}', 0),
        ("{'city': 'Rome'}", 0),
        pytest.param("[" * 100_000, 0, id="nested"),
    ],
)
def test_the_reward_is_the_f1_of_the_fields(response, reward):
    assert rayflow.score({"kind": "json_fields"}, ROW, [response]) == pytest.approx([reward])
