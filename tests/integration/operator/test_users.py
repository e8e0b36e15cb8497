"""A RaftUser over real members: its token opens its own keys, and stays good while its rights are edited."""

from __future__ import annotations

import asyncio
import base64
import pathlib
from collections import Counter
from typing import Any

import pytest
from tests.integration.support.operator_harness import NAME, NAMESPACE, Town, town

from oarlock_operator import names


def secret(sim: Town, name: str) -> dict[str, str]:
    data = sim.objects[("Secret", name)]["data"]
    return {key: base64.b64decode(text).decode() for key, text in data.items()}


def is_ready(sim: Town, generation: int) -> bool:
    conditions = sim.objects[(names.USER_KIND, "web")].get("status", {}).get("conditions", [])
    return [(one["status"], one["observedGeneration"]) for one in conditions] == [("True", generation)]


@pytest.mark.slow
@pytest.mark.timeout(600)
async def test_raftuser_token_grants_access_to_its_keys_only(
    tmp_path: pathlib.Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async with town(tmp_path, monkeypatch, 3) as sim:
        await sim.until(sim.settled)
        urls = [f"http://{sim.address(names.pod(NAME, n))}:{names.CLIENT_PORT}/v1/kv" for n in range(3)]
        assert (await sim.http.put(f"{urls[0]}/app/a", content=b"1")).status_code == 201, "it was open before"

        spec: dict[str, Any] = {"cluster": {"name": NAME}, "write": ["app/"]}
        meta = {"name": "web", "namespace": NAMESPACE, "generation": 1}
        sim.put({"apiVersion": names.API_VERSION, "kind": names.USER_KIND, "metadata": meta, "spec": spec})
        sim.edit(auth={})
        await sim.until(lambda: sim.settled() and is_ready(sim, 1))
        web = {"authorization": f"Bearer {secret(sim, 'web')['token']}"}
        admin = {"authorization": f"Bearer {secret(sim, names.client_admin(NAME))['token']}"}
        for url in urls:
            assert (await sim.http.put(f"{url}/app/a", content=b"1")).status_code == 401
            assert (await sim.http.put(f"{url}/app/a", content=b"1", headers=web)).status_code == 200
            assert (await sim.http.put(f"{url}/other", content=b"1", headers=web)).status_code == 403
            assert (await sim.http.get(f"{url}/app/a", headers=admin)).content == b"1"

        answers: Counter[tuple[int, str]] = Counter()

        async def write(url: str) -> None:
            while True:
                answer = await sim.http.put(f"{url}/app/b", content=b"", headers=web)
                answers[answer.status_code, "" if answer.is_success else answer.json()["code"]] += 1

        writers = [asyncio.create_task(write(url)) for url in urls for _ in range(4)]
        for generation in range(2, 12):
            user = sim.objects[(names.USER_KIND, "web")]
            user["spec"]["read"], user["metadata"]["generation"] = [f"{generation}/"], generation
            sim.touch(user)
            await sim.until(lambda generation=generation: is_ready(sim, generation))  # type: ignore[misc]
        for writer in writers:
            writer.cancel()
        await asyncio.gather(*writers, return_exceptions=True)
        print(f"\n{dict(answers)}")
        assert answers.keys() <= {(200, ""), (201, ""), (503, "rights_changed")}, answers
        assert answers[200, ""] > 100

        del sim.objects[(names.USER_KIND, "web")]
        await sim.turn()
        for url in urls:
            assert (await sim.http.put(f"{url}/app/a", content=b"1", headers=web)).status_code == 401
