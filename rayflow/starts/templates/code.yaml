# Runs the row's `tests` on the response's Python code, in a sandbox. Requires Linux.
reward:
  kind: code
