"""Builds wrk scripts for Oarlock, and single requests for Oarlock and etcd.

A load steps through its keys with a prime stride, so that consecutive requests do not use adjacent keys. Each load
starts at a different key, because short loads would otherwise all write the same few keys.
"""

import base64
import json
from collections.abc import Iterable
from dataclasses import dataclass

VALUE = "x" * 256
STEP = 7919
FIRST = "os.time() * 104729"  # a Lua expression that chooses the first key


@dataclass(frozen=True)
class Case:
    name: str
    connections: int
    writes: bool = True
    keys: int = 1000


@dataclass(frozen=True)
class Request:
    method: str
    path: str
    body: str


def key(number: int) -> str:
    return f"key{number:06}"


class OarlockDialect:
    def script(self, case: Case, authorization: str = "") -> str:
        method, body = ("PUT", f'"{VALUE}"') if case.writes else ("GET", "nil")
        header = f'wrk.headers["authorization"] = "{authorization}"' if authorization else ""
        return f"""
local n = {FIRST} % {case.keys}
{header}
request = function()
  n = (n + {STEP}) % {case.keys}
  return wrk.format("{method}", string.format("/v1/kv/key%06d", n), nil, {body})
end
"""

    def put(self, name: str) -> Request:
        return Request("PUT", f"/v1/kv/{name}", VALUE)

    def put_all(self, names: Iterable[str]) -> Request:
        """Returns one transaction that writes all the keys."""
        return Request("POST", "/v1/txn", json.dumps({"then": [{"put": name, "value": VALUE} for name in names]}))


class EtcdDialect:
    """Builds the put that probes whether etcd accepts writes. No load goes through etcd's JSON gateway."""

    def put(self, name: str) -> Request:
        return Request("POST", "/v3/kv/put", json.dumps({"key": _encoded(name), "value": _encoded(VALUE)}))


def _encoded(text: str) -> str:
    return base64.b64encode(text.encode()).decode()
