"""What a stored job says: its configuration, status, verdict, model, rows and lineage."""
