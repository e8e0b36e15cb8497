"""Helpers for the controller tests of certificates, rolling updates and users."""

import base64
from typing import Any

from tests.operator.fake import tls as simtls
from tests.operator.fake.cluster import NAME, NAMESPACE, OpenSim, Sim

from oarlock.tls import certificate_infos
from oarlock.tls.ca import KeyPair, issue, new_ca
from oarlock.wire.auth_models import TokenModel
from oarlock_operator import names
from oarlock_operator.api.status import Condition, Status
from oarlock_operator.controller.reconcile import Reconciler
from oarlock_operator.k8s.client import KubeError

DAY = 24 * 3600.0
HOSTS = [f"*.{NAME}-peers.default.svc", f"{NAME}.default.svc"]


def condition_text(sim: Sim, kind: str) -> str:
    status = Status.model_validate(sim.objects[(names.KIND, NAME)]["status"])
    one = next(one for one in status.conditions if one.type == kind)
    return f"{one.status} {one.reason}: {one.message}"


def pods(sim: Sim) -> set[str]:
    return {pod["metadata"]["uid"] for (kind, _), pod in sim.objects.items() if kind == "Pod"}


def shown(sim: Sim) -> set[str]:
    """Returns the IDs of the certificates that the members present."""
    return {simtls.certificate_model(sim.certificates[uid]).id for uid in pods(sim)}  # type: ignore[union-attr]  # they have some


def give(
    sim: Sim, authority: KeyPair, hosts: list[str], *, name: str = "mine", days: float = 90, **others: bytes
) -> str:
    """Stores a Secret as cert-manager does, and returns the certificate's ID. `others` overrides its files."""
    made = issue(authority, NAME, hosts, sim.wall(), days)
    files = {"tls.crt": made.certificate, "tls.key": made.key, "ca.crt": authority.certificate}
    files |= {key.replace("_", "."): value for key, value in others.items()}
    data = {key: base64.b64encode(value).decode() for key, value in files.items()}
    sim.put({"apiVersion": "v1", "kind": "Secret", "metadata": {"name": name, "namespace": "default"}, "data": data})
    return certificate_infos(made.certificate)[0].id


def authority(sim: Sim) -> KeyPair:
    return new_ca("cert-manager", sim.wall(), 3650)


def status(sim: Sim) -> Status:
    return Status.model_validate(sim.objects[(names.KIND, NAME)]["status"])


def progressing(sim: Sim) -> tuple[str, str]:
    found = next(one for one in status(sim).conditions if one.type == "Progressing")
    return found.status, found.reason


def disruptions(sim: Sim) -> list[str]:
    return [write for write in sim.writes if write.startswith(("evict", "delete Pod"))]


async def running(size: int, image: str = "a:1") -> tuple[Sim, Reconciler]:
    sim = OpenSim(size, spec={"image": image})
    reconciler = await sim.run(30)
    sim.writes.clear()
    sim.calls.clear()
    return sim, reconciler


def erase_records(sim: Sim) -> None:
    """Removes the records of the protections, which an operator of release 0.7 does not write."""
    sim.objects.get((names.KIND, NAME), {}).get("status", {}).pop("security", None)
    for claim in sim.seen_all("PersistentVolumeClaim"):
        del claim["metadata"]["annotations"][names.SECURITY_ANNOTATION]


ADMIN = ("Secret", names.client_admin(NAME))


class AuthSim(OpenSim):
    """A cluster with authentication. `refuses` maps (verb, kind, name) to the status that rejects that request."""

    def __init__(self, replicas: int = 3, **auth: Any):
        self.refuses: dict[tuple[str, str, str], int] = {}
        self.asked: list[tuple[str, str, str]] = []
        super().__init__(replicas, spec={"auth": auth})

    async def before(self, verb: str, kind: str, name: str) -> None:
        self.asked.append((verb, kind, name))
        if status := self.refuses.get((verb, kind, name)):
            raise KubeError(status, "no")

    def add_user(self, name: str, namespace: str = NAMESPACE, cluster: str = NAME, **rights: Any) -> None:
        spec = {"cluster": {"name": cluster, "namespace": NAMESPACE}, **rights}
        meta = {"name": name, "namespace": namespace, "generation": 1}
        self.put({"apiVersion": names.API_VERSION, "kind": names.USER_KIND, "metadata": meta, "spec": spec})

    def edit_user(self, name: str, **fields: Any) -> None:
        user = self.objects[(names.USER_KIND, name)]
        user["spec"] |= fields
        user["metadata"]["generation"] += 1
        self.touch(user)

    def secret(self, name: str) -> dict[str, str]:
        data = self.objects[("Secret", name)]["data"]
        return {key: base64.b64decode(text).decode() for key, text in data.items()}

    def lets_in(self, name: str) -> TokenModel | None:
        """Returns the record of the token in this Secret, or None if the members reject the token."""
        return self.auth_state.authenticate(self.secret(name)["token"])

    async def grows(self, reconciler: Reconciler) -> None:
        """Checks that the operator still manages the cluster, by scaling it to five voters."""
        self.scale(5)
        await self.run(30, reconciler)
        group = self.group()
        assert group is not None
        assert len(group.voters) == 5

    def ready(self, name: str) -> tuple[str, str, str]:
        one = self.objects[(names.USER_KIND, name)]["status"]["conditions"][0]
        assert one["observedGeneration"] == self.objects[(names.USER_KIND, name)]["metadata"]["generation"]
        return one["status"], one["reason"], one["message"]

    def progressing(self) -> Condition:
        status = Status.model_validate(self.objects[(names.KIND, NAME)]["status"])
        return next(one for one in status.conditions if one.type == "Progressing")


def count_working_voters(sim: Sim) -> int:
    group = sim.group()
    return len(sim.up(group) & {member.id for member in group.voters}) if group is not None else 0


async def assert_quiet(sim: Sim, operator: Reconciler) -> None:
    """Checks that the spec is in effect, and that neither this operator nor its successor writes anything."""
    assert progressing(sim) == ("False", "Idle"), condition_text(sim, "Progressing")
    sim.writes.clear()
    await (await sim.run(1, operator)).close()
    await (await sim.run(2, sim.reconciler("successor"))).close()
    assert sim.writes == []
