"""Holds the protobuf messages of etcd's v3 API and snapshot files, with one module for each file in proto/.

tools/render.py generates descriptors.binpb and the type stubs from those files. The message classes are built at import
time from the private descriptor pool `POOL`. They therefore do not conflict with an etcd client in the same process,
and do not depend on the protobuf version that generated the descriptors.
"""

from oarlock.etcd_messages.pool import FILES, POOL, is_repeated

__all__ = ["FILES", "POOL", "is_repeated"]
