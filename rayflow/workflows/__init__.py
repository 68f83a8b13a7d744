"""Each kind of job from start to end. A workflow makes plans, gives them to the pipeline, and writes the report."""
