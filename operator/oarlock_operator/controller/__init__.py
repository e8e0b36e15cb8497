"""The reconcile of a RaftCluster, with all of its reads and writes."""
