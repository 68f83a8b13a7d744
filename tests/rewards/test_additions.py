"""The demo's penalties."""

import pytest

from rayflow.rewards.additions import has_new_name, num_new_words
from rayflow.rewards.length import num_sentences


@pytest.mark.parametrize(
    ("response", "expected"),
    [
        ("Fox Mill is a farm in Newark with 24 sheep.", [0, 0, 1]),
        ("Fox Mill is a farm in Newark, New Jersey.", [1, 2, 1]),
        ("Fox Mill is a popular farm. The farm has 2 sheep.", [1, 2, 2]),
    ],
)
def test_names_words_and_sentences_are_counted(response, expected):
    prompt = "Fox Mill is a farm. It is in Newark. It has 24 sheep."
    assert [each(prompt, response) for each in (has_new_name, num_new_words, num_sentences)] == expected
