"""Provides the admin API client that the CLI and embedded members use to inspect and change the membership.

`AdminClient` blocks, and all of its waits share one deadline. `AdminClient.change` finds the leader, and applies a pure
edit such as `add_learners` or `remove_member` to its configuration. Callers surround a change with the checks that keep
the cluster available, such as `wait_for_catch_up` and `wait_for_remaining_voters`. The operator has its own client.

Invariants:
* Each change is a compare-and-set on the configuration's ID. See safety rule 12 (conditional membership changes).
* A change is retried only if it was certainly not applied. Otherwise, `CallError` reports the unknown outcome.
* This package prints nothing, so its callers decide what to display.
"""
