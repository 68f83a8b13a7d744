"""Digests of the user's code that a configuration names, and what a job does when they have changed.

`standalone` writes a function of a notebook as a module, so that it is such code too.
"""
