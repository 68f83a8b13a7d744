"""The model of a refresh: its training, its gate, the serving pointer and the deploy hook."""
