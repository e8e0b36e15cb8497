"""Builds the Secrets with client credentials: `<name>-client-admin`, and one Secret named after each RaftUser.

In this module, a `user` of None stands for the administrator. A token's name is the part before its last dot.

* A client certificate is kept only if its common name contains the UID of the RaftUser.
* The operator generates a token only once. If someone replaces it in the Secret with a different token of the same
  name, the operator registers that token with the members.
* The operator manages a Secret if the matching RaftCluster or RaftUser owns it. It also manages a Secret that has no
  owner and contains a token with the expected name.
* If a Secret was copied from another namespace, the operator manages it too. The operator replaces the token in that
  Secret, because the original cluster still accepts the copied token.
"""

import base64
import hashlib
import re
from collections.abc import Mapping

from oarlock.cluster.token import decode_token, generate_client_token
from oarlock.tls.ca import KeyPair, common_name

from .. import names
from ..api.base import Manifest
from ..api.common_metadata import with_common, with_record
from ..state.observed import Cluster, ObservedState, read_key_pair
from ..state.tls_stage import TlsStage, stage_of_spec
from ..state.users import Key, User
from .common import annotate_hash, build_child, covers

TOKEN, ENDPOINT, AUTHORITY = "token", "endpoint", "ca.crt"
USERNAME, PASSWORD, CERTIFICATE, PRIVATE_KEY = "username", "password", "tls.crt", "tls.key"
SHORTEST_SECRET = 32  # characters
SUFFIX_BYTES = 8  # the random part of a certificate's common name, which is limited to 64 characters
_COMMON_NAME = re.compile(rf"({re.escape(names.USER_TOKENS)}[A-Za-z0-9-]+_)[0-9a-f]{{{2 * SUFFIX_BYTES}}}")


def build_connection_data(world: ObservedState, token: str) -> dict[str, str]:
    """Returns the Secret's data, which is everything that a client needs to connect with a token.

    The endpoint's scheme stays http until every Pod serves TLS. This keeps the endpoint working during a TLS migration.
    """
    cluster, stages = world.cluster, {pod.tls_stage for pod in world.pods}
    tls_requested = stage_of_spec(cluster.spec.tls) is not TlsStage.PLAIN
    tls_still_required = TlsStage.REQUIRED in stages
    scheme = "https" if (tls_requested or tls_still_required) and TlsStage.PLAIN not in stages else "http"
    data = {ENDPOINT: names.endpoint(cluster.name, cluster.namespace, scheme), **_build_credentials(token)}
    return data | ({AUTHORITY: world.authorities} if world.certified else {})


def _build_credentials(token: str) -> dict[str, str]:
    """Returns the token, and the same credential as the user name and password that etcd clients expect."""
    return {TOKEN: token, USERNAME: token.rpartition(".")[0], PASSWORD: token}


def build_secret(
    world: ObservedState,
    user: User | None,
    token: str,
    pair: KeyPair | None = None,
    rotation: Mapping[str, str] | None = None,
) -> Manifest:
    """Returns the Secret of a RaftUser with the annotations `rotation`, or the administrator's if `user` is None."""
    cluster = world.cluster
    data = {key: base64.b64encode(text.encode()).decode() for key, text in build_connection_data(world, token).items()}
    if user is None:
        return build_child(cluster, "v1", "Secret", names.client_admin(cluster.name), type="Opaque", data=data)
    if pair is not None:
        data |= {
            CERTIFICATE: base64.b64encode(pair.certificate).decode(),
            PRIVATE_KEY: base64.b64encode(pair.key).decode(),
        }
    owner = names.owner(user.name, user.uid) | {"kind": names.USER_KIND}
    meta = {
        "name": user.name,
        "namespace": user.namespace,
        "labels": {"app.kubernetes.io/managed-by": names.MANAGER},
        "ownerReferences": [owner],
        **({"annotations": dict(rotation)} if rotation else {}),
    }
    meta = with_common(meta, with_record(cluster.spec.common_metadata))
    return annotate_hash({"apiVersion": "v1", "kind": "Secret", "metadata": meta, "type": "Opaque", "data": data})


def read_rotation(live: Manifest | None) -> dict[str, str]:
    """Returns the annotations of a RaftUser's Secret that record the last rotation of its token."""
    annotations = (live or {}).get("metadata", {}).get("annotations") or {}
    return {key: annotations[key] for key in (names.ROTATE_ANNOTATION, names.OVERLAP_ANNOTATION) if key in annotations}


def list_token_names(user: User | None) -> tuple[str, ...]:
    """Returns the names that the token can have. A new Secret uses the first."""
    return (names.ADMIN_TOKEN,) if user is None else user.token_names


def generate_token(user: User | None) -> str:
    return generate_client_token(list_token_names(user)[0])


def token_in(live: Manifest | None, user: User | None) -> str:
    """Returns the token in a Secret, or an empty string if the Secret has no valid token for `user`.

    A valid token has the form `NAME.SECRET`. NAME must be in `list_token_names(user)`, and SECRET must have at
    least `SHORTEST_SECRET` characters.
    """
    try:
        token = decode_token(base64.b64decode(((live or {}).get("data") or {}).get(TOKEN, "")))
    except ValueError:
        return ""
    name, _, rest = token.rpartition(".")
    return token if name in list_token_names(user) and len(rest) >= SHORTEST_SECRET else ""


def gets_certificate(cluster: Cluster, user: User) -> bool:
    return user.spec.client_certificate and cluster.spec.has_user_certificates


def certificate_prefix_of(name: str) -> str:
    """Returns the part of a common name that identifies a RaftUser, or an empty string for any other name."""
    match = _COMMON_NAME.fullmatch(name)
    return match[1] if match is not None else ""


def certificate_in(cluster: Cluster, user: User, live: Manifest | None) -> KeyPair | None:
    """Returns the certificate in a Secret, if it was issued for this very RaftUser and the user should have one."""
    pair = read_key_pair(live) if gets_certificate(cluster, user) else None
    return pair if pair and certificate_prefix_of(common_name(pair.certificate)) == user.certificate_prefix else None


def certificate_name_in(cluster: Cluster, user: User, live: Manifest | None) -> str:
    pair = certificate_in(cluster, user, live)
    return common_name(pair.certificate) if pair is not None else ""


def has_issued_certificate(live: Manifest) -> bool:
    """Returns True if the Secret has a certificate for any RaftUser. A certificate added by hand does not count."""
    return bool(certificate_prefix_of(common_name(_read_text(live, CERTIFICATE).encode())))


def build_patch_without_certificate(live: Manifest) -> Manifest:
    """Returns a merge patch that removes an issued certificate.

    Server-side apply would not remove keys that the Secret was created or restored with.
    """
    meta = {key: live["metadata"][key] for key in ("name", "namespace", "resourceVersion")}
    data = dict.fromkeys((CERTIFICATE, PRIVATE_KEY) if has_issued_certificate(live) else ())
    return {"apiVersion": "v1", "kind": "Secret", "metadata": meta, "data": data}


def is_copy(live: Manifest | None, user: User | None) -> bool:
    """Returns True if this Secret has no owner and is a copy of a client Secret from another namespace."""
    meta = (live or {}).get("metadata", {})
    if live is None or meta.get("ownerReferences") or names.DESIRED_ANNOTATION not in (meta.get("annotations") or {}):
        return False
    if user is None:  # the administrator's token has the same name in every cluster, so compare the endpoint
        match = re.fullmatch(r"https?://[^.]+\.([^.]+)\.svc:\d+", _read_text(live, ENDPOINT))
        return match is not None and match[1] != meta["namespace"] and bool(token_in(live, None))
    pattern = rf"{re.escape(names.USER_TOKENS)}([^.]+)\.{re.escape(user.name)}(?:{names.SECOND_TOKEN})?\."
    match = re.match(pattern, _read_text(live, TOKEN))
    return match is not None and match[1] != user.namespace


def build_detach_patch(live: Manifest, cluster: Key, token: str) -> Manifest:
    """Returns a merge patch that points a copied Secret at `cluster`, with a new token and no certificate."""
    scheme = "https" if _read_text(live, ENDPOINT).startswith("https:") else "http"
    texts = {ENDPOINT: names.endpoint(cluster[1], cluster[0], scheme), **_build_credentials(token)}
    patch = build_patch_without_certificate(live)
    patch["data"] |= {key: base64.b64encode(text.encode()).decode() for key, text in texts.items()}
    return patch


def find_reusable_token(live: Manifest | None, user: User | None) -> str:
    """Returns the token to keep when the Secret is rewritten, or an empty string if a new token is needed."""
    return "" if is_copy(live, user) else token_in(live, user)


def _read_text(live: Manifest, key: str) -> str:
    return base64.b64decode((live.get("data") or {}).get(key) or "").decode("ascii", "replace")


def is_name_taken(cluster: Cluster, user: User | None, live: Manifest | None) -> bool:
    """Returns True if the Secret's name is taken by a Secret that the operator does not manage."""
    if live is None:
        return False
    is_orphan = not live["metadata"].get("ownerReferences")
    return not (_is_owned(cluster, user, live) or (is_orphan and token_in(live, user)) or is_copy(live, user))


def is_up_to_date(world: ObservedState, user: User | None, live: Manifest | None) -> bool:
    """Returns True if the Secret is up to date. It does not check whether a new certificate is due."""
    token = token_in(live, user)
    if live is None or not token or not _is_owned(world.cluster, user, live):
        return False
    pair = certificate_in(world.cluster, user, live) if user is not None else None
    if pair is None and has_issued_certificate(live):
        return False
    desired = build_secret(world, user, token, pair, read_rotation(live))
    # The Secret may have additional owners, and an admission policy may change its labels. The hash covers both.
    digest = desired["metadata"]["annotations"][names.DESIRED_ANNOTATION]
    desired["metadata"] = {"annotations": {names.DESIRED_ANNOTATION: digest}}
    return covers(live, desired)


def _is_owned(cluster: Cluster, user: User | None, live: Manifest) -> bool:
    uid = cluster.uid if user is None else user.uid
    return any(owner["uid"] == uid for owner in live["metadata"].get("ownerReferences") or [])


def hash_token(token: str) -> str:
    """Returns the SHA-256 digest by which the members identify a token."""
    return hashlib.sha256(token.encode()).hexdigest()
