"""Applies legacy calls, which are the commands logged before cluster version 3. Every member executes such a call.

`LegacySession` executes the calls while their entries are applied. It is the base class of `TypedSession`, which
chooses between the two ways of applying by the cluster version. A call that never finishes blocks every member, so
`start_watchdog` starts a thread that reports such a call.

This code must behave exactly like release 0.2.0, down to the bytes of each row and the text of each result. A replay
must reproduce the state and the results that clients have seen.
"""
