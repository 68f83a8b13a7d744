"""A reward that a random model can learn in a few steps."""


def fraction(prompt: str, response: str) -> float:
    return sum("a" <= character <= "z" for character in response) / max(1, len(response))


def stars(prompt: str, response: str) -> float:
    """Few responses get a 5, so most pairs tie."""
    return 5.0 if len(response) % 4 == 0 else 1.0
