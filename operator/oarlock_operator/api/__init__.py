"""Defines the custom resources as pydantic models, from which `oarlock_operator.crd` generates the CRDs.

`Spec` and `Status` describe a RaftCluster. `BackupSpec`, `ScheduleSpec` and `UserSpec` describe a RaftBackup, a
RaftBackupSchedule and a RaftUser. `kubectl raft` uses the same models. After a change, the CRDs must be regenerated.

Invariants:
* The field names are a public API and must never change. They use camelCase in JSON and snake_case in Python.
* The models are immutable. They ignore unknown fields, because a newer operator may have stored the object.
"""
