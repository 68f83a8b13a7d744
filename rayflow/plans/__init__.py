"""Which stages each kind of job has."""
