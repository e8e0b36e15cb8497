"""Converts between etcd's snapshot files and backups of the key-value store.

`import_snapshot` turns a snapshot into an ordinary backup, which is then restored like any other. `plan_export` and
`export_chunks` do the reverse, and a member runs them in a child process through `running_export`. The package reads
and writes etcd's database format, bbolt, itself. `layout.py` describes the file format.

Invariants:
* `SnapshotReader` does not trust its file. Invalid content raises `UnusableSnapshot`.
* An import keeps the revision of every version, and the same snapshot always results in the same bytes.
* After etcd restores an export, its revision is at least as high as the store's, so no fencing token is reused.
* Both directions stream the keys, so memory use does not grow with their number. A member keeps only a small export
  in memory.
"""
