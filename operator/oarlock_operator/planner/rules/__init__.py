"""Defines the planner's rules, each of which handles one concern, such as scaling or a rolling update.

A rule is a pure function of `(world, diagnosis)`. It returns an action, a `Wait`, or None if it does not apply. `plan`
takes the first action from `RULES`, so the order is part of the design. Only the `Wait` of a gate blocks later rules.
`reconcile_auth` and `plan_snapshot` are not in that list, and can only replace a `Wait`.

Invariants:
* The rules that change the membership run only if a leader has confirmed the committed configuration.
* A cluster is never bootstrapped while one of its volumes may still hold a cluster.
* A quorum is recovered only when a user requests it. See safety rule 37 (quorum recovery).
"""
