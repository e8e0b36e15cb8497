"""Finds the token with which `kubectl raft console` signs the browser in."""

import asyncio
import base64
import json

from oarlock.cli.output import CommandError, print_note
from oarlock.cluster.token import decode_token
from oarlock_kubectl.console.relay import SETTINGS
from oarlock_kubectl.console.tunnel import Tunnel
from oarlock_kubectl.kubectl import Kubectl
from oarlock_operator import names


async def find_token(kubectl: Kubectl, tunnel: Tunnel) -> str:
    """Returns the administrator's token, or an empty string if the members need no token or none is available.

    The member is asked instead of the spec, because authentication can be enabled without `spec.auth`.
    """
    settings = await tunnel.get(SETTINGS)
    if settings is not None and settings.status == 200 and not json.loads(settings.body)["needs_token"]:
        return ""
    secret = names.client_admin(tunnel.cluster_name)
    try:
        token = await asyncio.to_thread(_read_token, kubectl, secret)
    except (CommandError, ValueError) as e:
        print_note(f"the console will ask for a token, because the Secret {secret} cannot be used: {e}")
        return ""
    check = await tunnel.get("/v1/status", token)
    if check is not None and check.status == 401:
        print_note(f"the console will ask for a token, because the members reject the token in the Secret {secret}")
        return ""
    return token


def _read_token(kubectl: Kubectl, secret: str) -> str:
    found = kubectl.get("secrets", secret)
    if not found.items:
        raise CommandError("; ".join(found.denied.values()) or "it does not exist")
    return decode_token(base64.b64decode((found.items[0].get("data") or {}).get("token", "")))
