"""Rated logs and episodes: where a row has its responses, and how they were rated."""
