"""Maintains secondary indexes, which order the rows of a table by a key that a function computes from each value.

A user declares an `Index`, and `IndexBuffer` keeps its entries up to date during one command. The entries are ordinary
rows, so they are replicated with the command's other changes, and applying them calls no index function. A member has
only its own version of the class, so it detects a changed index function by the digest that `analyze` computes.

Invariants:
* A command that reads an index sees its own changes, including the values that it has modified in place. If a read may
  have missed such a change, the command fails.
* Unique indexes are checked when the command ends, so a command may violate them temporarily.
"""
