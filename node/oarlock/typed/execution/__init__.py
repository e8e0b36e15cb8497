"""Executes commands, timers and migrations on the leader. See safety rule 40 (execution on the leader).

`oarlock.runtime.custom.commands` decides when work runs, and calls the term's `TypedExecutor` for each batch, which is
called a round. In the command thread, a `RoundRunner` fires the due timers and passes each call to `invoke`.
`RoundWriter` encodes the results and changes as log entries. A round reads the applied state together with the changes
of earlier rounds, so the leader does not have to wait until those rounds are applied.

Invariants:
* This package never writes to the state file. Its changes take effect only when their log entries are applied.
* Each execution names the preceding execution as its base. If one execution does not take effect, those that are based
  on it do not either, and the executor continues from the applied state.
* The execution that fires a timer also removes or reschedules it. See safety rule 41 (timers and waiting commands).
"""
