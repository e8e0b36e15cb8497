"""Provides the arguments that the `oarlock` command needs inside a member's Pod in order to reach that member."""

from oarlock_operator import names
from oarlock_operator.api.base import ReadOnlyManifest
from oarlock_operator.state.tls_stage import stage_of_template

TOKEN_FILE = "--token-file=/etc/oarlock/token/token"


def own_url(pod: ReadOnlyManifest) -> str:
    """Returns the member's peer URL for use inside its own Pod.

    The URL does not use 127.0.0.1, because the member's certificate might not be valid for that address.
    """
    name, meta = pod["metadata"]["name"], pod["metadata"]
    cluster = meta["labels"][names.CLUSTER_LABEL]
    scheme = stage_of_template(dict(pod)).scheme
    return names.peer_url(cluster, meta["namespace"], name, scheme) if scheme == "https" else "http://127.0.0.1:2380"
