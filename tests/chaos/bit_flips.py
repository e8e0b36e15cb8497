"""Damages the state file of a running member."""

import re
import secrets

import httpx
from tests.chaos.scenario import ChaosMember
from tests.support.process_cluster import pause, resume
from tests.support.waiting import async_wait_until

SECONDS = 60


async def damage_value(member: ChaosMember, http: httpx.AsyncClient) -> str:
    """Writes the key `fragile`, and flips a bit of its value in the member's state file. Returns the key's URL."""
    value = secrets.token_hex(1500).encode()  # It gets its own page, which no write copies.
    url = f"{member.client_url}/v1/kv/fragile"
    (path,) = (member.directory / "state").glob("state-*.mdb")
    (await http.put(url, content=value)).raise_for_status()
    await async_wait_until(lambda: value in path.read_bytes(), "the value is in the state file", seconds=SECONDS)
    pause(member)
    await async_wait_until(lambda: set(member.thread_states()) == {"T"}, "the member has stopped", seconds=SECONDS)
    with path.open("r+b") as file:
        for found in re.finditer(value, file.read()):
            file.seek(found.start())
            file.write(bytes([value[0] ^ 0x80]))
    resume(member)
    return url
