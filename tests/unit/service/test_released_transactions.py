"""Compares seeded transactions, batches and lists of `/v1` with a recording of release 0.3.0.

A retry can reach a member of another release, and is recognized only if that member encodes the same command. See
safety rule 34 (mixed versions). The recording has one digest for each request. The digest covers the response and, for
a request with an idempotency key, the commands with their keys and fingerprints.

The recording is the output of this module, run as a program with the sources of 1fb3915a. It must never change.
"""

import asyncio
import tempfile
import textwrap
from base64 import b64encode
from collections import Counter
from hashlib import blake2b
from pathlib import Path
from random import Random
from urllib.parse import urlencode

import pytest
from msgspec import msgpack
from tests.support.in_process_member import running_member

from oarlock.kv.commands import UNTIL_WRITE_BATCHES, GrantLease, encode

RECORDING = Path(__file__).with_name("released_transactions.txt")
REQUESTS = 600
KEYS = (b"a", b"a/1", b"a/2", b"a\xff", b"a\xff\xff", b"b", b"b\0", b"\0", b"\xff", b"\xff\xff")
LEASES = (5, 2**63, 2**64 - 1)  # Their signed and unsigned orders differ.


def base64(data):
    return b64encode(data).decode()


def comparison(rng):
    keys = rng.choice(({"key_b64": base64(rng.choice(KEYS))}, {"prefix_b64": base64(rng.choice((b"", *KEYS)))}))
    operator = rng.choice(("eq", "ne", "gt", "lt"))
    conditions = (
        {"exists": rng.random() < 0.5},
        {"value": {operator: str(rng.randrange(3))}},
        {"version": {operator: rng.randrange(3)}},
        {rng.choice(("mod_revision", "create_revision")): {operator: rng.randrange(200)}},
        *[{"lease": {operator: f"{lease:016x}"}} for lease in LEASES],
    )
    return keys | rng.choice(conditions)


def operation(rng, kinds, depth=0):
    kind = rng.choice(kinds)
    if depth and rng.random() < 0.2:
        return {"txn": transaction(rng, kinds, depth - 1)}
    fields = {f"{kind}_b64": base64(rng.choice(KEYS))}
    if kind == "put":
        fields["value"] = str(rng.randrange(3))
        if rng.random() < 0.5:
            fields["lease"] = f"{rng.choice((*LEASES * 5, 7)):016x}"
    elif kind == "get_prefix" and rng.random() < 0.5:
        fields["limit"] = rng.randint(1, 3)
    return fields


def transaction(rng, kinds, depth=2):
    then, otherwise = ([operation(rng, kinds, depth) for _ in range(rng.randrange(4))] for _ in range(2))
    return {"if": [comparison(rng) for _ in range(rng.randrange(3))], "then": then, "else": otherwise}


def request(rng, number):
    headers, choice = {"x-request-id": "recorded"}, rng.random()
    if choice < 0.2:
        options = {"prefix": rng.choice(KEYS), "after": rng.choice(KEYS), "limit": rng.randint(1, 3)}
        options |= {"revision": rng.randint(1, 150), "keys_only": "true", "count_only": "true"}
        query = urlencode({name: value for name, value in options.items() if rng.random() < 0.3})
        headers["accept"] = rng.choice(("application/json", "application/x-ndjson"))
        return {"method": "GET", "url": f"/v1/kv?{query}", "headers": headers}
    if rng.random() < 0.5:
        headers["idempotency-key"] = f"request-{number}"
    if rng.random() < 0.05:
        headers["oarlock-fence"] = "lock;1"
    if choice < 0.3:
        operations = [operation(rng, ("put", "put", "delete", "delete", "delete_prefix")) for _ in range(2)]
        return {"method": "POST", "url": "/v1/batch", "headers": headers, "json": {"operations": operations}}
    reads = ("get", "get_prefix")
    kinds = reads if choice < 0.55 else (*reads, *["put"] * 4, "delete", "delete_prefix")
    return {"method": "POST", "url": "/v1/txn", "headers": headers, "json": transaction(rng, kinds)}


async def exchanges(directory, **options):
    """Returns each request with its response and its digest."""
    rng, commands, results = Random(1), [], []
    async with running_member(directory / "data", **options) as member:
        submit = member.node.submit

        def record(command, waiter, **options):
            if command.key:
                payload = command.payload
                if payload[0] == UNTIL_WRITE_BATCHES:  # This is the same array with a longer header.
                    payload = msgpack.encode(msgpack.decode(payload))
                commands.append((payload, command.key, command.fingerprint))
            submit(command, waiter, **options)

        member.node.submit = record
        for lease in LEASES:
            await member.node.propose(encode(GrantLease(lease, 3_600_000)))
        for number in range(REQUESTS):
            commands.clear()
            arguments = request(rng, number)
            response = await member.client.request(**arguments)
            body = response.content if response.is_success else response.json()["code"]
            digest = blake2b(repr((response.status_code, body, commands)).encode(), digest_size=4).hexdigest()
            results.append((arguments, response, digest))
    return results


@pytest.mark.slow
async def test_commands_and_responses_equal_those_of_the_release(tmp_path):
    """From cluster version 6 on, a batch is one command, so only its response stays the same."""
    results, latest = await exchanges(tmp_path / "held", holds_version=True), await exchanges(tmp_path / "latest")
    for (arguments, response, digest), (_, new_response, new_digest) in zip(results, latest, strict=True):
        assert response.content == new_response.content if arguments["url"] == "/v1/batch" else digest == new_digest
    for (arguments, response, digest), recorded in zip(results, RECORDING.read_text().split(), strict=True):
        assert digest == recorded, f"{arguments} returned {response.content!r}"
    statuses = Counter(response.status_code for _, response, _ in results)
    assert statuses[200] > REQUESTS // 2
    assert len(statuses) >= 4


async def test_leases_are_compared_as_unsigned_numbers_with_and_without_writes(tmp_path):
    small, large, _ = LEASES
    async with running_member(tmp_path / "data") as member:
        await member.node.propose(encode(GrantLease(large, 3_600_000)))
        put = {"put": "a", "value": "1", "lease": f"{large:016x}"}
        (await member.client.post("/v1/txn", json={"then": [put]})).raise_for_status()
        for step in ({"get": "a"}, put):
            body = {"if": [{"key": "a", "lease": {"gt": f"{small:016x}"}}], "then": [step]}
            response = await member.client.post("/v1/txn", json=body)
            assert response.json()["succeeded"], step


if __name__ == "__main__":
    with tempfile.TemporaryDirectory() as root:
        print(textwrap.fill(" ".join(digest for _, _, digest in asyncio.run(exchanges(Path(root)))), 120))
