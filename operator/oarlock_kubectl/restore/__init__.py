"""`kubectl raft restore`: chooses a backup, and creates a RaftCluster from it."""
