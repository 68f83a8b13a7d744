"""The page of `rayflow diagnose`."""
