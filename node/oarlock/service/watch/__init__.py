"""Delivers the changes of keys to the watchers of both APIs. `hub.WatchHub` is the entry point."""
