# Compares the response's final answer with the row's `answer`.
reward:
  kind: math
