"""A RaftUser over real members: its token opens its own keys, and stays good while its rights are edited."""

import asyncio
import base64
import pathlib
import shutil
import uuid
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


@pytest.mark.long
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

        responses: Counter[tuple[int, str]] = Counter()

        async def write(url: str) -> None:
            while True:
                response = await sim.http.put(f"{url}/app/b", content=b"", headers=web)
                responses[response.status_code, "" if response.is_success else response.json()["code"]] += 1

        writers = [asyncio.create_task(write(url)) for url in urls for _ in range(4)]
        for generation in range(2, 12):
            user = sim.objects[(names.USER_KIND, "web")]
            user["spec"]["read"], user["metadata"]["generation"] = [f"{generation}/"], generation
            sim.touch(user)
            await sim.until(lambda generation=generation: is_ready(sim, generation))  # type: ignore[misc]
        for writer in writers:
            writer.cancel()
        await asyncio.gather(*writers, return_exceptions=True)
        print(f"\n{dict(responses)}")
        assert responses.keys() <= {(200, ""), (201, ""), (503, "rights_changed")}, responses
        assert responses[200, ""] > 100

        del sim.objects[(names.USER_KIND, "web")]
        await sim.turn()
        for url in urls:
            assert (await sim.http.put(f"{url}/app/a", content=b"1", headers=web)).status_code == 401


class Etcdctl:
    """Runs the real etcdctl with a copy of the Secret `web`. It connects to the member instead of the Service."""

    def __init__(self, sim: Town, label: str) -> None:
        data, directory = secret(sim, "web"), sim.root / label
        directory.mkdir()
        for key, text in data.items():
            (directory / key).write_text(text)
        endpoint = data["endpoint"].replace(f"{NAME}.{NAMESPACE}.svc", sim.address(names.pod(NAME, 0)))
        self._common = [
            f"--endpoints={endpoint}",
            f"--cacert={directory}/ca.crt",
            "--dial-timeout=60s",
            "--command-timeout=60s",
        ]
        self._credentials = {
            "certificate": [f"--cert={directory}/tls.crt", f"--key={directory}/tls.key"],
            "password": [f"--user={data['username']}", f"--password={data['password']}"],
            "nothing": [],
        }

    async def start(self, credential: str, *command: str) -> asyncio.subprocess.Process:
        arguments = [*self._common, *self._credentials[credential], *command]
        return await asyncio.create_subprocess_exec(
            shutil.which("etcdctl") or "etcdctl",
            *arguments,
            stdout=asyncio.subprocess.PIPE,
            stderr=asyncio.subprocess.STDOUT,
            env={},
        )

    async def put(self, credential: str, key: str = "app/a") -> str:
        output, _ = await (await self.start(credential, "put", key, "1")).communicate()
        return output.decode().strip()


@pytest.mark.long
@pytest.mark.timeout(600)
@pytest.mark.skipif(shutil.which("etcdctl") is None, reason="needs the Debian package etcd-client")
async def test_etcdctl_needs_only_the_secret_and_loses_access_with_the_user(
    tmp_path: pathlib.Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async with town(tmp_path, monkeypatch, 1) as sim:

        async def create_user(label: str) -> Etcdctl:
            spec = {"cluster": {"name": NAME}, "read": ["app/"], "write": ["app/"], "clientCertificate": True}
            meta = {"name": "web", "namespace": NAMESPACE, "generation": 1, "uid": str(uuid.uuid4())}
            sim.objects.pop(("Secret", "web"), None)
            sim.put({"apiVersion": names.API_VERSION, "kind": names.USER_KIND, "metadata": meta, "spec": spec})
            await sim.until(lambda: sim.settled() and is_ready(sim, 1))
            return Etcdctl(sim, label)

        sim.edit(auth={}, tls={"userCertificates": True, "alternativeNames": [sim.address(names.pod(NAME, 0))]})
        first = await create_user("first")
        processes = set(sim.processes)
        for credential in ("certificate", "password"):
            assert await first.put(credential) == "OK"
            assert "permission denied" in await first.put(credential, "other")
        assert "user name is empty" in await first.put("nothing")

        watch = await first.start("certificate", "watch", "--rev=1", "--prefix", "app/")
        try:
            assert watch.stdout is not None
            assert await watch.stdout.readline() == b"PUT\n"
            del sim.objects["Secret", names.user_ca_secret(NAME)]
            async with asyncio.timeout(120):
                while ((await sim.status(0)).token_ca or "").count("BEGIN") != 2:
                    await sim.turn()
                    await asyncio.sleep(0.2)
                assert await first.put("certificate", "app/new-ca") == "OK"
                await watch.stdout.readuntil(b"app/new-ca")

                second = await create_user("second")
                assert await second.put("certificate", "app/confidential") == "OK"
                assert b"confidential" not in await watch.stdout.read()
            await watch.wait()
        finally:
            if watch.returncode is None:
                watch.kill()
                await watch.wait()
        assert "no valid certificate token" in await first.put("certificate")

        sim.edit(auth=None)
        await sim.turn()
        await sim.until(sim.settled)
        assert await second.put("certificate") == "OK"
        del sim.objects[names.USER_KIND, "web"]
        await sim.turn()
        await sim.until(sim.settled)
        await sim.turn()
        assert "no valid certificate token" in await second.put("certificate")
        assert "authentication failed" in await second.put("password")
        assert set(sim.processes) == processes
