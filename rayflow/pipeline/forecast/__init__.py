"""The time left of stages that sample with continuous batching, by simulating the rest of their work."""
