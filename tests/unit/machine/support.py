"""A backup file that an earlier release saved."""

from pathlib import Path

OLD = Path(__file__).parent / "data" / "backup-bc21fff.mdb.gz"
"""Saved by a member of that commit: app/a=one, app/b=2, keyed=4, and a key that was deleted; revision 6."""
