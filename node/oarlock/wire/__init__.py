"""Defines the JSON bodies that members, the command-line tools and the operator exchange.

The models cover the admin API, the status and token routes of the client port, the reports of the archiver, and the
error body `Problem`. Start with `StatusResponse`. Conclusions that several programs must draw from a status in the same
way are here too, such as `facts_of`, `assess_voters` and `summarize_machine`. The bodies of the key-value routes are
defined next to their handlers in `oarlock.api.kv`.

Invariants:
* The package performs no I/O and imports no server code, because the operator also uses it.
* Request models reject unknown fields, so that a misspelled field is not silently ignored.
* Response models ignore unknown fields, so that an older program can read the responses of a newer member. The
  exception is `MemberModel`, which is part of both requests and responses.
"""
