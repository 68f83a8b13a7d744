"""Length as a reward function. With a negative weight in an ensemble it is a length penalty."""


def num_words(prompt: str, response: str) -> float:
    """Words are separated by whitespace."""
    return float(len(response.split()))
