"""Names the timelines of an archive. The operator uses these names to match a timeline with its cluster."""

import re


def timeline_name(cluster_id: str, branch: int = 1) -> str:
    """Returns the directory for a cluster ID, whose random suffix makes the result unique.

    A cluster that was rolled back by restoring its disks keeps its ID, and continues in the next branch.
    """
    name = re.sub(r"[^A-Za-z0-9]+", "-", cluster_id)[-100:].strip("-")
    return name if branch == 1 else f"{name}.{branch}"


def split_timeline(timeline: str) -> tuple[str, int]:
    """Returns the name of the first branch, and the number of this branch."""
    name, _, branch = timeline.partition(".")
    return (name, int(branch)) if branch.isdecimal() else (timeline, 1)
