"""Builds the Jobs that take, find, delete and restore backups, and interprets their state.

This code runs in the operator, whereas `worker` runs inside the Jobs. `build_backup_job` and `build_restore_job` create
the manifests, and `parse_job` derives a Job's state from the Job, its Pods and their Events. The archiver and
`kubectl raft` reuse the functions that build the Pod. Only `find_admitted_variant` does I/O, and it only uses dry runs.

Invariants:
* A Job's Pod has no Kubernetes permissions, and none of the labels that select members.
* A Job counts as finished when its backup container has exited, because an injected sidecar can keep the Pod running.
"""
