"""Encodes the keys of tables and indexes as bytes that sort in the same order as the keys.

LMDB compares only bytes, so this order lets a range or a prefix of keys be read as one range of rows. `encode` and
`decoder` convert keys, `between` computes the range of a prefix, and `checker` and `prefix_checker` validate types. The
bytes are part of each stored row's key, so the encoding of an existing type must not change.
"""
