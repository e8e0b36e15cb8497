"""Decides and sequences a quorum recovery, which creates a new cluster from the data of one surviving member.

`oarlock cluster recover`, the operator and the simulation share this code, so it performs no I/O. Each step is a
generator that yields an `AdminCall` and receives the response. The caller runs `collect_statuses`, `confirmed_leader`
and `freeze`, and lets `decide_recovery` choose the survivor. It then runs `recover`, which is irreversible, and
`reset`, which lets the other members join the new cluster. `cancel` unfreezes the members instead.

Invariants:
* The old and the new cluster never both accept writes, because every member of every configuration that may be active
  must be frozen or permanently gone. See safety rule 37 (quorum recovery).
* If any remaining member with readable data has an acknowledged write, the survivor has that write too.
* Any step can be interrupted at any point, and another caller can start it again.
"""
