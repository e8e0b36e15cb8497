"""The observed state of one RaftCluster, as immutable values."""
