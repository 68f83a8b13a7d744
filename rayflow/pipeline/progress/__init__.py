"""The progress of running stages: bars, log lines, the time left and the status file."""
