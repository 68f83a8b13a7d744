"""`rayflow try-reward`: a reward on right and wrong responses to a dataset's rows."""
