"""The HTTP routes for administrators: status, membership, snapshots, backups and tokens."""
