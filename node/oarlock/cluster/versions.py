"""Names the first cluster version of each feature (safety rule 34, mixed versions).

An entry is applied as the cluster version at its index prescribes, so old logs replay as they did. Requests check only
the versions above `OLDEST_SERVED_VERSION`. A version is final once it is released, so a new replicated command or
format needs a number that no release announces.

Details of safety rule 34 (mixed versions):

* Each member announces the version that it supports in its handshake. Until a version is released, builds that announce
  it can be incompatible with each other.
* A member's options decide only which commands it admits, and never how it applies them.
"""

from typing import Final

KEYS_SINCE: Final = 0
"""Puts, deletes and compactions need no version. A state has version 0 until its log activates a version."""

TRANSACTIONS_SINCE: Final = 2
"""The key-value store has transactions, leases and locks."""
AUTH_SINCE: Final = 2
"""The log can hold changes to authentication and tokens."""
WRITE_TIME_SINCE: Final = 2
"""The state records the wall time of its last write."""
COMPRESSED_SNAPSHOTS_SINCE: Final = 2
"""A member compresses its older snapshot, because it can no longer be rolled back to a release that cannot read it."""

EXECUTES_SINCE: Final = 3
"""Only the leader executes a custom state machine's commands (rule 40, execution on the leader)."""

RANGES_SINCE: Final = 4
"""The key-value store has RangeTxn and Begin, on which etcd's API is built. The store skips version 3."""

PAGED_RECORDS_SINCE: Final = 5
"""Stored records have checksums, and large values are split into pages (rule 50, record checks)."""
OPTIONAL_SNAPSHOTS_SINCE: Final = 5
"""A member may rely on its checkpoint alone, which earlier releases cannot read (rule 47, snapshot policy)."""
CHANGE_RECORDS_SINCE: Final = 5
"""Each new version of a key is stored with its time and its caller (rule 22, store layout)."""
REVERT_SINCE: Final = 5
"""The key-value store has the command Revert (rule 55, undo)."""
USERS_SINCE: Final = 5
"""The log and the state can hold users, roles and password hashes (rule 36, replicated permissions)."""
LARGE_REQUESTS_SINCE: Final = 5
"""Values, peer frames and the stored results of transactions can reach the ceilings in `request_limits.py`."""
OLD_SAMPLES_SINCE: Final = 5
"""The store keeps the time samples of all its history, so that history can be kept by age (`kv/retention.py`)."""

TTL_KEYS_SINCE: Final = 6
"""Keys with a TTL have their own limit, and their deadlines can be stored in the state (rule 29, lease timing)."""
RELEASE_RESERVE_SINCE: Final = 6
"""A lock or a lease can be released while the table of idempotency records is full (rule 30, idempotency records)."""
MORE_RECORDS_SINCE: Final = 6
"""The table of idempotency records is four times as large (rule 30, idempotency records)."""
PRIVATE_IDEMPOTENCY_KEYS_SINCE: Final = 6
"""An idempotency record belongs to the caller that created it (rule 30, idempotency records)."""
PERMISSION_BYTES_SINCE: Final = 6
"""The total size of all permissions is limited (rule 36, replicated permissions)."""
WRITE_BATCHES_SINCE: Final = 6
"""The key-value store has the command WriteBatch, whose writes share one idempotency record (rule 30)."""
INCREMENT_SINCE: Final = 6
"""The key-value store has the command Increment."""
SHARED_LEASES_SINCE: Final = 6
"""A token needs permission for every key of a lease in order to end it (rule 36, replicated permissions)."""
OPT_OUT_SINCE: Final = 6
"""Disabling authentication is recorded even if it was never enabled (rule 36, replicated permissions)."""

OLDEST_SERVED_VERSION: Final = 5
"""The version of the previous release. Older data opens, but the cluster accepts no write until it has this version."""
LATEST_VERSION: Final = 6
"""The highest version that this release supports, for the key-value store and for custom state machines."""
