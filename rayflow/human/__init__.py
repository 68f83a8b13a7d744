"""People judge responses side by side: the tasks, their answers, and what they say."""
