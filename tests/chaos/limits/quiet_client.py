"""A client that needs little, and must be served whatever the other clients do.

It runs in its own process, so that a test's load cannot delay it, and has its own address, so that it is a separate
caller. It visits the members in turn, and never retries. It records each call in a file, which the test checks.

    python -m tests.chaos.limits.quiet_client MODULE:FUNCTION RECORD_FILE TOKEN_FILE URL...

The function makes one round of calls, as `use_store` does. The token file is read before each round, if it exists.
"""

import itertools
import json
import pkgutil
import sys
import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import NamedTuple, TextIO

import httpx

ADDRESS = "127.0.0.2"
PAUSE_SECONDS = 0.05
PATIENCE_SECONDS = 10  # This is twice the time in which a member must respond.


class Call(NamedTuple):
    name: str
    url: str
    started_at: float
    seconds: float
    error: str  # The error code, or the name of an exception. It is empty after a success.


class Failed(Exception):
    """The argument is the member's error code."""


def checked(response: httpx.Response) -> httpx.Response:
    if not response.is_success:
        response.read()
        raise Failed(response.json()["code"])
    return response


class Session:
    def __init__(self, url: str, record: TextIO) -> None:
        transport = httpx.HTTPTransport(local_address=ADDRESS)
        self.http = httpx.Client(base_url=url, transport=transport, timeout=PATIENCE_SECONDS, trust_env=False)
        self._url, self._record = url, record

    @contextmanager
    def call(self, name: str) -> Iterator[None]:
        """Records the block as one call. A failure ends the round."""
        started_at, error = time.monotonic(), ""
        try:
            yield
        except Failed as failure:
            error = str(failure)
            raise
        except Exception as failure:
            error = repr(failure)
            raise Failed(error) from failure
        finally:
            call = Call(name, self._url, started_at, time.monotonic() - started_at, error)
            print(json.dumps(call), file=self._record, flush=True)


def use_store(session: Session, number: int) -> None:
    """Puts, reads, watches and takes a lock. Each round has its own lock, because an election can interrupt a round."""
    http, value = session.http, str(number)
    with session.call("put"):
        revision = checked(http.put("/v1/kv/~quiet/key", content=value)).json()["revision"]
    with session.call("read"):
        assert checked(http.get("/v1/kv/~quiet/key")).text == value
    query, lines = {"key": "~quiet/key", "from": revision}, {"Accept": "application/x-ndjson"}
    with session.call("watch"), http.stream("GET", "/v1/watch", params=query, headers=lines) as stream:
        for message in map(json.loads, checked(stream).iter_lines()):
            if "code" in message:
                raise Failed(message["code"])
            if message.get("events"):
                break
        assert message["events"][0]["value"] == value
    with session.call("lock"):
        token = checked(http.post(f"/v1/locks/~quiet{number}", json={"ttl_seconds": 30})).json()["token"]
    with session.call("unlock"):
        checked(http.delete(f"/v1/locks/~quiet{number}", headers={"If-Match": f'"{token}"'}))


def read_calls(record: Path) -> list[Call]:
    """Ignores a last line that is still being written."""
    return [Call(*json.loads(line)) for line in record.read_text().split("\n")[:-1]]


def main(function: str, record_file: str, token_file: str, *urls: str) -> None:
    make_calls, token = pkgutil.resolve_name(function), Path(token_file)
    with open(record_file, "a") as record:
        for number, session in enumerate(itertools.cycle([Session(url, record) for url in urls])):
            if token.exists():
                session.http.headers["Authorization"] = f"Bearer {token.read_text()}"
            with suppress(Failed):
                make_calls(session, number)
            time.sleep(PAUSE_SECONDS)


if __name__ == "__main__":
    from tests.chaos.limits import quiet_client  # Other modules must see the same class `Failed`.

    quiet_client.main(*sys.argv[1:])
