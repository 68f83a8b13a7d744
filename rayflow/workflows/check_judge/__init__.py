"""`rayflow check-judge`: a judge or any reward on labelled pairs, before a run pays for it."""
