"""Implements the commands that administer a cluster: `oarlock cluster`, `member`, `auth` and `token`.

`oarlock token` uses the client port. The other commands use an `AdminClient` on the peer port, and need the cluster
token. `recover_cluster` performs the requests that `oarlock.quorum_recovery` yields, and leaves the decisions to that
package.

Invariants:
* A membership change never overwrites a concurrent change. See safety rule 12 (conditional membership changes).
* The formation of a cluster, a restore and a quorum recovery can be interrupted and run again.
* A new client token is generated locally, and only its digest is sent, so a lost response loses no secret.
"""
