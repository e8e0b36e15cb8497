"""Keeps a member's class compatible with the class version that is active in the cluster.

A new version becomes active only when every member runs it, and any member may be rolled back until then.
`check_version` compares a class with the stored schema of the active version. During a rolling update, `ActiveVersion`
checks the calls of a newer class, and `ActiveForm` converts the data that its commands store.

Invariants, from safety rule 34 (mixed versions):
* Rows and the arguments of timers have only the fields that the active version stores, so a version that is rolled back
  before its activation leaves no trace.
* A call that would lose data in that form raises `VersionNotActive`, and can be retried after the activation.
"""
