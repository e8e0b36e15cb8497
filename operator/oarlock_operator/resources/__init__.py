"""Builds the manifests of a cluster's child objects, such as its StatefulSet, Services and Secrets.

The functions in this package do no I/O. They describe the desired objects, and `plan_children` in `planner` decides
when to write them. Start with `build_statefulset` and `build_child`.

Invariants:
* `build_child` adds a manifest's hash as an annotation, so that the planner also detects a removed field.
* The StatefulSet only provides Pods and volumes. It neither decides the membership nor restarts Pods for an update,
  because its controller knows nothing about leaders and quorums.
"""
