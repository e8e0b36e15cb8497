"""Handles logs with legacy calls, which are the commands logged before cluster version 3 (see `typed/legacy`)."""
