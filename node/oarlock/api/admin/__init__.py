"""Serves the HTTP routes for administrators: status, membership, snapshots, backups and tokens.

`PeerApp` serves these routes below `/admin`, after it has checked the cluster token. The routes translate between the
models of `oarlock.wire` and the node. They do not decide whether a membership change is safe, because the leader does.
Most routes use FastAPI, but `PeerApp` calls `measured_status` and `ReceiveBackup` directly, so that polls and uploads
do not load it. The client port shares `TokenAdmin` and `snapshot_response`. `oarlock.admin_client` is a client of these
routes.
"""
