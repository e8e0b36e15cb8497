"""Holds the protobuf messages of etcd's v3 API and snapshot files, with one module for each file in proto/.

tools/render.py generates descriptors.binpb and the type stubs from those files.
"""

from oarlock.etcd_messages.pool import FILES, POOL, is_repeated

__all__ = ["FILES", "POOL", "is_repeated"]
