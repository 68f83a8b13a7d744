"""The listener that prints a job's events: notices, tables, progress and finished stages."""
