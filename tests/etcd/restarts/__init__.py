"""Checks that clients do not notice graceful restarts."""
