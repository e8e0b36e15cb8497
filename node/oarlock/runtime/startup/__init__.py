"""Reads a data directory at startup. This covers crash recovery, staged restores, and checking the data's origin."""
