"""Reconciles a RaftCluster. This package performs all of the reads and writes that a reconcile needs."""
