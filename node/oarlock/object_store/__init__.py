"""Stores backups and archives in a directory, in S3 or in Azure Blob Storage.

Callers use the asynchronous `BackupStore` protocol, which `Folder` and `Bucket` implement. `open_url` selects the
implementation for a path or a URL. Only `Bucket` needs the optional package obstore, so `open_url` imports it on
demand. A member's own data directory belongs to `oarlock.storage` instead.

Invariants:
* An object appears under its final name only when it is complete and durable. Only `replace` overwrites it.
* Data is streamed, so a snapshot is never held in memory in full.
"""
