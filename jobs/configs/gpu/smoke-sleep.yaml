# The third job on a new GPU machine: the engine sleeps while round 1 trains, and wakes up with the new weights.
extends: smoke-rounds.yaml
name: smoke-sleep

# One process has the GPU, and its stages take turns.
compute:
  runner: local
  resident_workers: true
