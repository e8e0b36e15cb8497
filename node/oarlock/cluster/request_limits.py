"""Defines the defaults and the ceilings of --max-request-bytes and --max-txn-ops, and related fixed limits.

The options decide only which requests a member admits. Applying, peer frames and imports use the ceilings, so members
with different options never diverge. Changing a ceiling needs a new cluster version (safety rule 34, mixed versions).
"""

from typing import Final

KEY_BYTES: Final = 1536  # See safety rule 23 (key size).

DEFAULT_REQUEST_BYTES: Final = 1536 << 10
CEILING_REQUEST_BYTES: Final = 16 << 20

DEFAULT_TXN_OPERATIONS: Final = 128
CEILING_TXN_OPERATIONS: Final = 16_384

MIN_MEMORY_LIMIT_BYTES: Final = 256 << 20  # With a smaller limit, requests can get a member killed.
