"""Sends the requests of a diff or an undo to the cluster. Every method can raise CallError."""

import base64
import uuid
from collections.abc import Iterator, Mapping, Sequence
from typing import Any
from urllib.parse import unquote, urlencode

import httpx

from oarlock.cli.command_client import CommandClient
from oarlock.cli.progress import progress_notes
from oarlock.cli.undo.differences import Difference, Version
from oarlock.client.calls import JSON
from oarlock.client.diagnostics import call_error
from oarlock.client.encoding import to_base64, to_json
from oarlock.errors import CallError


class LiveStore:
    """The keys with `prefixes`, which must be sorted and must not overlap."""

    def __init__(self, client: CommandClient, prefixes: Sequence[bytes]) -> None:
        self._client, self.prefixes = client, prefixes
        self.cluster_id = ""
        for prefix in prefixes:  # This learns the cluster ID, and reports a missing permission before any long step.
            self._get("/v1/kv", prefix=prefix, limit=1, keys_only="true")

    def revision(self) -> int:
        return int(self._get("/v1/kv", prefix=self.prefixes[0], limit=1, keys_only="true")["revision"])

    def compact_revision(self) -> int:
        return int(self._get("/v1/deleted", prefix=self.prefixes[0], start=0)["compact_revision"])

    def member_ids(self) -> set[str]:
        return {member["id"] for member in self._get("/v1/cluster")["members"]}

    def versions(self, revision: int) -> Iterator[Version]:
        """Yields the keys at a revision, in order. The store is empty at revision 0."""
        for prefix in self.prefixes if revision else ():
            path = "/v1/kv?" + urlencode({"prefix": prefix, "revision": revision})
            while path:
                page = self._get(path)
                yield from map(_version, page["items"])
                path = page.get("next", "")

    def is_undone(self, difference: Difference) -> bool:
        """Returns True if the key already is as the undo would leave it."""
        response = self._client.read(f"/v1/kv?key_b64={to_base64(difference.key)}")
        if response.status_code == httpx.codes.NOT_FOUND:
            return difference.earlier is None
        _check(response, write=False)
        return response.content == difference.earlier and "oarlock-lease" not in response.headers

    def times(self) -> Iterator[tuple[int, int]]:
        """Yields each retained revision with its Unix time in milliseconds, at least up to the current revision."""
        report, page = progress_notes("searching the history"), self._get("/v1/revisions")
        first, last = page["compact_revision"], page["revision"]
        while True:
            yield from ((entry["revision"], entry["time_ms"]) for entry in page["entries"])
            if (start := page.get("next_start", last + 1)) > last:
                return
            report(start - first, last - first)
            page = self._get("/v1/revisions", start=start)

    def deleted_keys(self, since: int | None, until: int) -> Iterator[bytes]:
        """Yields the absent keys whose last deletion came after the revision `since`, and not after `until`.

        If `since` is None, the search covers the retained history.
        """
        bound = {} if since is None else {"since": since}
        for prefix in self.prefixes:
            start = str(until)
            while start:
                page = self._get("/v1/deleted", prefix=prefix, start=start, **bound)
                yield from (bytes_in(entry, "key") for entry in page["entries"])
                start = page.get("next_start", "")

    def revert(self, batch: Sequence[Difference], since: int) -> list[Difference]:
        """Undoes all differences atomically, or writes nothing and returns those that have a conflict."""
        changes = [{"key_b64": one.key, "value_b64": one.earlier, "mod_revision": one.mod_revision} for one in batch]
        body = to_json({"since": since, "changes": changes})  # Bytes are encoded as base64.
        # The key needs no date, because a late repetition conflicts with the first revert.
        headers = {**JSON, "idempotency-key": str(uuid.uuid4())}
        response = self._client.write("POST", "/v1/revert", body, headers=headers)
        return [batch[position] for position in _json(response, write=True)["conflicts"]]

    def _get(self, path: str, **query: bytes | str | int) -> Any:
        response = self._client.read(f"{path}?{urlencode(query)}" if query else path)
        body = _json(response, write=False)
        self.cluster_id = self.cluster_id or unquote(response.headers.get("oarlock-cluster", ""))
        return body


def is_compacted(error: CallError) -> bool:
    return error.problem.get("code") == "compacted"


def _check(response: httpx.Response, *, write: bool) -> None:
    if not response.is_success:
        raise call_error(response, write=write)


def _json(response: httpx.Response, *, write: bool) -> Any:
    _check(response, write=write)
    try:
        return response.json()
    except ValueError:
        raise CallError("the response was truncated", reason="no_answer", unknown=write) from None


def _version(item: Mapping[str, Any]) -> Version:
    lease = int(item.get("lease", "0"), 16)
    return Version(bytes_in(item, "key"), bytes_in(item, "value"), item["mod_revision"], lease)


def bytes_in(item: Mapping[str, str], name: str) -> bytes:
    return item[name].encode() if name in item else base64.b64decode(item[f"{name}_b64"])
