"""The second opinion of facts.yaml."""


def all_facts(response: str, facts: list[str]) -> float:
    """1 if the response has every value."""
    return float(all(value.lower() in response.lower() for value in facts))
