"""Credentials from the command that a kubeconfig names under `exec`: how clouds give out tokens.

The Kubernetes library has the same, and three faults that a process with a long life cannot bear: it goes on as nobody
when the command fails, says why in the log alone, and leaves a command running that it waits for no longer.
"""

from __future__ import annotations

import asyncio
import base64
import json
from asyncio.subprocess import DEVNULL, PIPE
from typing import Any

from kubernetes.aio.config.exec_provider import ExecProvider


async def credentials(described: Any) -> dict[str, str]:
    """What a kubeconfig's user has in place of `exec`. Raises ValueError, and OSError if it cannot start."""
    command = ExecProvider(described)  # type: ignore[no-untyped-call]  # reads the arguments and the environment
    asked = {"apiVersion": command.api_version, "kind": "ExecCredential", "spec": {"interactive": False}}
    environment = {**command.env, "KUBERNETES_EXEC_INFO": json.dumps(asked)}
    process = await asyncio.create_subprocess_exec(
        *command.args, env=environment, stdin=DEVNULL, stdout=PIPE, stderr=PIPE
    )
    try:
        output, errors = await process.communicate()
    finally:
        if process.returncode is None:
            process.kill()
            await process.wait()
    name, said = command.args[0], errors.decode(errors="replace").strip()
    if process.returncode:
        raise ValueError(f"the command {name} ended with status {process.returncode}: {said}")
    try:
        given = json.loads(output)["status"]
        found = {"token": given["token"]} if given.get("token") else {}
        if given.get("clientCertificateData"):
            for key, of in (("client-certificate-data", "clientCertificateData"), ("client-key-data", "clientKeyData")):
                found[key] = base64.b64encode(given[of].encode()).decode()
    except (ValueError, TypeError, KeyError, AttributeError):
        found = {}
    if not found:
        raise ValueError(f"the command {name} gave no credentials: {said}")
    return found
