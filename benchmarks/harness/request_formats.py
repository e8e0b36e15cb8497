"""Builds equivalent wrk scripts and single requests for Oarlock and etcd.

A load steps through its keys with a prime stride, so that consecutive requests do not use adjacent keys. Each load
starts at a different key, because short loads would otherwise all write the same few keys.
"""

from __future__ import annotations

import base64
import json
from collections.abc import Iterable
from dataclasses import dataclass

VALUE = "x" * 256
STEP = 7919
FIRST = "os.time() * 104729"  # a Lua expression that chooses the first key
MAX_KEYS = 1_000_000  # Key numbers have six digits.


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
    """Requests for etcd's JSON gateway, which uses base64. A nine-character key encodes as three separate groups."""

    def script(self, case: Case) -> str:
        groups = ",".join(f'[{n}]="{_encoded(f"{n:03}")}"' for n in range(1000))
        path, rest = ("/v3/kv/put", f',"value":"{_encoded(VALUE)}"') if case.writes else ("/v3/kv/range", "")
        return f"""
local groups, n = {{{groups}}}, {FIRST} % {case.keys}
request = function()
  n = (n + {STEP}) % {case.keys}
  local low = n % 1000
  local name = "{_encoded("key")}" .. groups[(n - low) / 1000] .. groups[low]
  return wrk.format("POST", "{path}", nil, '{{"key":"' .. name .. '"{rest}}}')
end
"""

    def put(self, name: str) -> Request:
        return Request("POST", "/v3/kv/put", json.dumps(_put(name)))

    def put_all(self, names: Iterable[str]) -> Request:
        """Returns one transaction that writes all the keys."""
        return Request("POST", "/v3/kv/txn", json.dumps({"success": [{"requestPut": _put(name)} for name in names]}))


def _put(name: str) -> dict[str, str]:
    return {"key": _encoded(name), "value": _encoded(VALUE)}


def _encoded(text: str) -> str:
    return base64.b64encode(text.encode()).decode()
