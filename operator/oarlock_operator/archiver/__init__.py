"""Runs `oarlock archive run` for a RaftCluster that has `spec.archive`, and reports on it."""
