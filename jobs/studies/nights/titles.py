"""The reward for a ticket's title: the message's own content words, in at most six words."""

import re

_STOP_WORDS_TEXT = """a about am an and any are at be can could did do does for from get give go had has have how i i'd
i'm if in is it know let like many me much my need of on or please should so tell that the there this to up want was
what what's when where which who why will with would you your"""
_STOP_WORDS = set(_STOP_WORDS_TEXT.split())


def title(prompt: str, response: str) -> float:
    """The F1 of the content words, less 0.05 for each word after the sixth."""
    message = set(re.findall(r"[a-z0-9']+", prompt.split("Message:")[-1].lower())) - _STOP_WORDS
    words = re.findall(r"[a-z0-9']+", response.lower())
    content = set(words) - _STOP_WORDS
    return 2 * len(message & content) / max(1, len(message) + len(content)) - 0.05 * max(0, len(words) - 6)
