"""Takes, compresses, fetches and serves snapshots.

The entry point is `Snapshotter`, which carries out the steps that the pure function `plan` chooses. `StateCopier`
copies the live state, and `Fetcher` downloads a peer's snapshot. `Inventory` runs the blocking calls of the snapshot
store in one thread. `oarlock.runtime.replacement` turns a snapshot into the state. A member that relies on its
checkpoint takes snapshots only on demand. See safety rule 47 (snapshot policy).

Invariants:
* A snapshot is published only after its records are verified. See safety rule 51 (damage never spreads).
* A member publishes its own snapshot only after the entries that it covers are durable in the member's log.
* The log after every published snapshot is kept. See safety rule 6 (segment deletion).
"""
