"""Implements `kubectl raft restore`, which creates a RaftCluster from a backup or from a point of an archive.

The command `restore` resolves the source, builds the manifest with `build_cluster_manifest`, and calls
`create_cluster`. The operator performs the restore, so the command can be interrupted while it waits, and run again.
Once the cluster is available, `clean_up` removes `spec.bootstrap`, so that a re-created cluster does not restore again.

Invariants:
* An existing cluster or its volumes are deleted only after the user has confirmed, the backup is known to be complete,
  and the new manifest has been saved to a file.
* A point of an archive is replayed in a temporary Pod before anything is deleted.
"""
