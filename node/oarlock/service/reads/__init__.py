"""Reads ranges of keys for both APIs. A prefix is a range. `ranges.Ranges` is the entry point."""
