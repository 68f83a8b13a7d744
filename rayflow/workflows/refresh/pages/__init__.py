"""A table's HTML report."""
