"""Chooses the next action for a cluster, and the child objects to apply.

`plan_children` compares the live child objects with the manifests from `resources`. `plan` evaluates the `rules` in a
fixed order, and returns one action or a `Wait` with a reason. `with_drain` moves the clients away before a member is
removed, and `with_operation_record` records a long or destructive operation before its first action. Actions are only
values, which `controller` performs.

Invariants:
* This package is pure. The time is part of the `ObservedState`, and the controller generates all keys and tokens.
* Each reconcile plans again from the observed state, so a restarted operator continues an interrupted operation.
* A child object is applied only if it differs from its manifest, so an idle cluster causes no writes.
"""
