"""The checks that every simulation run must pass."""
