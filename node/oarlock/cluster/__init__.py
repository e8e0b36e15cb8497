"""Defines the constants and conventions on which members, command-line tools and the operator must agree.

These include the cluster version of each feature, the error codes, the request limits and the format of tokens. The
package also has the decisions that several programs must make in the same way: `first_revision` computes where a
restored cluster starts, `scopes_differ` distinguishes a cluster from its copies, and `choose_transfer_target` selects
the next leader.

Invariants:
* The package imports no other package of Oarlock, so using it loads no server code.
* Released error codes and cluster versions never change. A new replicated command or format needs a new cluster
  version. See safety rule 34 (mixed versions).
"""
