"""The HTTP routes of the key-value store."""
