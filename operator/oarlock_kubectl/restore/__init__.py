"""Implements `kubectl raft restore`, which chooses a backup and creates a RaftCluster from it."""
