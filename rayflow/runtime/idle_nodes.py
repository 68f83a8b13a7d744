"""How long idle nodes are kept. The manifests set it."""

IDLE_SECONDS = 300
"""After which the autoscaler releases a node without workers. Trainers must outlast the gaps between their steps."""
GROUP_IDLE_SECONDS = {"sampler": 60, "reward": 60}
"""The same for the groups that a run needs only before its training."""
