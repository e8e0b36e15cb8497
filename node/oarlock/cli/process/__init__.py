"""Provides the process setup that `oarlock serve`, `oarlock dev` and other commands share.

`configure` sets up the structured log, and `load_machine` loads the key-value store or the user's class. `read_token`
reads a cluster token file, and `reload_tokens` lets a running member rotate its token. The package defines no commands.
"""
