# Similarity to the row's `answer`: one reference text, or a list of them.
reward:
  kind: chrf
  beta: 1    # precision counts like recall, so that length earns nothing
