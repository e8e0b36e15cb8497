"""Checks that the sources still have every released interface (docs/reference/compatibility.md).

`released.txt` describes the newest release. The check describes the checkout in the same way, and compares the two.

Invariants:
* An item is named as its users see it, so moving an internal module changes no item.
* Only `--record` writes the list, once for each version, and only if the check passes.
* The check needs neither the Git history nor a network.

Only declarations are compared. Behavior, validation in handlers, and Python's type annotations need their own tests.
"""
