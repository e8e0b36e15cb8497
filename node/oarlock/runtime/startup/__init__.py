"""Reads a data directory before the member serves: crash recovery, staged restores and the origin of the data."""
