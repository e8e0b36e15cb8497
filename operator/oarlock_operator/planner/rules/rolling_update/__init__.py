"""Updates every Pod to the current template while keeping a quorum of members participating.

`states.py` derives the state of the update, and `handlers.py` has one handler for each state. The transitions are in
README.md. The handlers take their steps from these modules:

* `records.py` writes the last good template, the operation and the earlier faults to the status.
* `repair.py` recreates the Pods whose members cannot vote, or cannot elect a leader. It needs no quorum, so a
  corrected template reaches a cluster that a bad template has broken.
* `next_pod.py` recreates the other Pods: first those of impaired or cut-off members, then the followers, then the
  leader. The update finishes without the members in `earlier_faults.py`, and restarts them when they work again.
* `failure.py` decides whether a new template has failed.

`reports.py` has the rules that only report why the Pods do not match the spec.
"""

from .failure import START_DEADLINE_SECONDS
from .handlers import find_exempt_pod, repair_pods, roll_pods
from .messages import ROLLING
from .records import format_timestamp
from .reports import explain_hold, report_outdated_pods, report_refusal, report_rollback

__all__ = [
    "ROLLING",
    "START_DEADLINE_SECONDS",
    "explain_hold",
    "find_exempt_pod",
    "format_timestamp",
    "repair_pods",
    "report_outdated_pods",
    "report_refusal",
    "report_rollback",
    "roll_pods",
]
