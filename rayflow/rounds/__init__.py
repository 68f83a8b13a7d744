"""The parts of a job of rounds. The loop that uses them is `rayflow.workflows.rounds`."""
