"""Whether a model is better: one comparison, one place that decides, and the stored verdict that all others read."""
