"""`kubectl raft doctor`: the checks, their findings, and the remedies. Pure."""
