"""Holds the parts of the runtime that only a custom state machine uses.

`commands/` runs commands on the leader, and `queries/` runs queries in threads. `class_versions.py` decides when a new
version of the class becomes active. `old_calls.py` and `old_states.py` protect data from before cluster version 3.

An import contract ensures that only the modules that assemble a member or serve such a state machine import this
package. The rest of the runtime treats every state machine alike.
"""
