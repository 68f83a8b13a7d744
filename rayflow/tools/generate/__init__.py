"""`rayflow generate`: from a run, a nightly table or a model to the job in `rayflow.generation`."""
