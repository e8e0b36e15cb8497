"""Implements the `Node` classes, each of which converts one family of Python types to plain data and back.

Plain data consists of the lists, dicts and scalars that MessagePack or JSON can encode directly. `Compiler` selects a
node for each part of a declared type. A node's `write` produces plain data, and its `read` restores the value.

Invariants:
* A node reports a value of the wrong type by raising `Mismatch`.
* Reading a stored row runs neither the `__init__` of a record class nor pydantic's validators.
* Stored data never names a class to import, so a value of type `Any` cannot store an instance of a user's class.
"""
