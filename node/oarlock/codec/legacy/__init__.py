"""Preserves the encoding and the schemas of release 0.2.0. Upgrades depend on them, so their output must not change.

`LegacyCodec` and `LegacySignature` apply whenever log entries from before cluster version 3 are replayed.
Every member executes those entries itself, and must compute the same bytes and error messages. For a type
that release 0.2.0 does not support, `LegacyFallbackCodec` uses the current encoding, but only for the values that the
legacy format cannot represent. See safety rule 34 (mixed versions).
"""
