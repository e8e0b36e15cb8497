"""Implements `oarlock usage`, which shows the size of a cluster, a backup or an etcd snapshot by prefix.

`cluster_usage` lets a member scan its store, and `file_usage` verifies and scans a file in this process. Both return a
`UsageResponse`, so every source has the same text and JSON output.
"""
