"""Implements the commands for the key-value store: `get`, `put`, `delete`, `list`, `history`, `watch`, `txn`, `lease`.

Every command uses a `CommandClient` on the client port. The commands for keys and their history build their own
requests, and send them with `CommandClient.read` or `CommandClient.write`. The commands `watch`, `txn` and `lease` use
the Python client through `open_client`.
"""
