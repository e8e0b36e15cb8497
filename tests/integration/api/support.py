"""Runs the `oarlock` command against real members."""

import asyncio
import os

from tests.support import fork_server
from tests.support.process_cluster import ProcessCluster


async def oarlock(running: ProcessCluster, *arguments: str, token: str = "") -> tuple[int, str, str]:
    """Exit code, stdout and stderr."""
    environment = {
        "PATH": "/usr/bin:/bin",
        "PYTHONPATH": os.environ.get("PYTHONPATH", ""),
        "OARLOCK_TOKEN_FILE": str(running.token_file),
        "OARLOCK_PEERS": ",".join(member.peer_url for member in running.members.values()),
        "OARLOCK_ENDPOINTS": ",".join(member.client_url for member in running.members.values()),
        "OARLOCK_CLIENT_TOKEN": token,
    }
    done = await asyncio.to_thread(fork_server.run, *arguments, env=environment)
    return done.returncode, done.stdout, done.stderr
