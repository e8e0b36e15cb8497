"""Takes, compresses, fetches and installs snapshots, and uses them to repair a member's state.

The driver's entry point is `Snapshotter`, which carries out the steps that the pure function `plan` chooses.
`StateCopier` copies the live state, `Fetcher` downloads a peer's snapshot, and `install` turns a snapshot into the
state file. `Inventory` runs the blocking calls of the snapshot store in one thread. `StateRepair` replaces a damaged or
diverged state, and keeps the member's log and vote. A member that relies on its checkpoint takes snapshots only on
demand. See safety rule 47 (snapshot policy).

Invariants:
* A snapshot is published only after its records are verified. See safety rule 51 (damage never spreads).
* A member publishes its own snapshot only after the entries that it covers are durable in the member's log.
* The log after every published snapshot is kept. See safety rule 6 (segment deletion).
* A new state is always a new file, so it never overwrites a file that readers have open. See safety rule 18 (snapshot
  installation).
"""
