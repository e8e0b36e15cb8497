"""Stores tokens, users and roles in the replicated state, next to the data of whichever state machine runs.

`ApplyJob` passes changes to `AuthSession`, which produces a new `AuthState`. Requests are authenticated against the
current `AuthState`, which is `Environment.access`. A user is a token that was created through etcd's API. A token's
permissions refer to its roles as they were when the token got its number, so a request never looks a role up.

Invariants, from safety rule 36 (replicated permissions):
* A token's number always stands for the same permissions, because every change assigns a new number. Permissions that
  were checked when a command arrived therefore still hold when it is applied, provided that the token still exists.
* The log and the state hold only hashes of secrets and passwords.
* Applying a command uses the wall time in its log entry, so all members agree on whether a token has expired.
"""
