"""Runs the credential plugin that a kubeconfig's `exec` section names. Cloud providers issue tokens with such plugins.

The Kubernetes library has its own implementation, which does not suit a long-running process. When the plugin fails,
the library only logs the failure and continues without credentials. When the library stops waiting for the plugin, it
leaves the plugin running.
"""

import asyncio
import base64
import json
from asyncio.subprocess import DEVNULL, PIPE
from typing import Any

from kubernetes.aio.config.exec_provider import ExecProvider


async def fetch_credentials(described: Any) -> dict[str, str]:
    """Runs the plugin and returns the fields that replace `exec` in the kubeconfig's user entry.

    Raises ValueError if the plugin fails or returns no credentials, and OSError if it cannot be started.
    """
    command = ExecProvider(described)  # type: ignore[no-untyped-call]  # reads the arguments and the environment
    exec_info = {"apiVersion": command.api_version, "kind": "ExecCredential", "spec": {"interactive": False}}
    environment = {**command.env, "KUBERNETES_EXEC_INFO": json.dumps(exec_info)}
    process = await asyncio.create_subprocess_exec(
        *command.args, env=environment, stdin=DEVNULL, stdout=PIPE, stderr=PIPE
    )
    try:
        output, errors = await process.communicate()
    finally:
        if process.returncode is None:
            process.kill()
            await process.wait()
    name, stderr = command.args[0], errors.decode(errors="replace").strip()
    if process.returncode:
        raise ValueError(f"the credential plugin {name} exited with status {process.returncode}: {stderr}")
    try:
        given = json.loads(output)["status"]
        credentials = {"token": given["token"]} if given.get("token") else {}
        if given.get("clientCertificateData"):
            for key, cluster in (
                ("client-certificate-data", "clientCertificateData"),
                ("client-key-data", "clientKeyData"),
            ):
                credentials[key] = base64.b64encode(given[cluster].encode()).decode()
    except ValueError, TypeError, KeyError, AttributeError:
        credentials = {}
    if not credentials:
        raise ValueError(f"the credential plugin {name} returned no credentials: {stderr}")
    return credentials
