"""Length as a reward function. With a negative weight in an ensemble it is a length penalty."""

import re


def num_words(prompt: str, response: str) -> float:
    """Words are separated by whitespace."""
    return float(len(response.split()))


def num_sentences(prompt: str, response: str) -> float:
    """A sentence ends at a period, a semicolon, a question mark or an exclamation mark before whitespace."""
    return float(len(re.findall(r"[.!?;](?:\s|$)", response)))
