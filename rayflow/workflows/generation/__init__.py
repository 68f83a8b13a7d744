"""`rayflow generate`: a model's responses to the rows of a table."""
