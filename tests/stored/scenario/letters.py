"""A reward that a random model can learn in a few steps."""


def fraction(prompt: str, response: str) -> float:
    return sum("a" <= character <= "z" for character in response) / max(1, len(response))
