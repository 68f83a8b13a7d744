"""A trained model as other tools get it: with its prompt format and decoding settings in the files that they read."""
