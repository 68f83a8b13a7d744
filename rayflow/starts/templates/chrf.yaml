# Similarity to the row's `answer`: one reference text, or a list of them.
reward:
  kind: chrf
