"""Replays an archive offline, to extract a backup, to list changes, or to verify it. All functions block."""
