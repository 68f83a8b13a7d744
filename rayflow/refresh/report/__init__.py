"""What a table shows: its HTML report, the terminal's overview and the Prometheus metrics."""
