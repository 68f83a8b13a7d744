"""A reward model with a classification head: its input format and its two backends."""
