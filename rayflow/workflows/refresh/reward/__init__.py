"""The reward of a table: its agreement with the raters, its retraining, and which one is in service."""
