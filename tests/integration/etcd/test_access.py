"""Calls every method of etcd's API with every kind of credentials, over gRPC and the JSON gateway.

The narrow token may read `app/` and `ro/`, write `app/` and `wo/`, and lock `jobs/`.
"""

import asyncio
import contextlib
import json
import re
from collections.abc import Iterator
from dataclasses import dataclass
from typing import Any, NamedTuple

import grpc
import httpx
import pytest
from google.protobuf.json_format import MessageToDict, ParseDict
from google.protobuf.message_factory import GetMessageClass
from tests.support.client_certificates import CertifyingMember, certifying_member
from tests.support.etcd_client import EtcdClient, status_of

from oarlock.api.etcd.gateway.routes import ROUTES
from oarlock.api.rpc import Code
from oarlock.etcd_messages import FILES
from oarlock.tls import TlsFiles

OK, DENIED, UNSUPPORTED = "OK", "PERMISSION_DENIED", "UNIMPLEMENTED"
NARROW = {"read": ["app/", "ro/"], "write": ["app/", "wo/"], "lock": ["jobs/"]}
OWN_LEASE, FOREIGN_LEASE, SHARED_LEASE = 0x10, 0x20, 0x30
FOREIGN_ENTRY = b"secret/election/20"

METHODS = {
    f"{service.name}.{method.name}": method
    for file in FILES
    for service in file.services_by_name.values()
    for method in service.methods
}
PATHS = {route.method_path: path.decode() for path, route in ROUTES.items() if path.startswith(b"/v3/")}


class Case(NamedTuple):
    method: str
    fields: dict[str, Any]
    narrow: str  # the result with the narrow token
    public: bool = False  # True if the result is the same with any token or with none


def span(key: bytes, end: bytes, **more: Any) -> dict[str, Any]:
    return {"key": key, "range_end": end, **more}


INSIDE = [span(b"app/k", b""), span(b"app/", b"app0"), span(b"app/a", b"app/z")]
OUTSIDE = [
    span(b"secret/k", b""),
    span(b"app", b""),
    span(b"app", b"app0"),
    span(b"app/", b"app0\0"),
    span(b"app/", b"app1"),
    span(b"app/", b"\0"),
    span(b"\0", b"\0"),
    span(b"app/", b"ro0"),  # Both ends are in readable prefixes.
    span(b"app/", b"wo0"),
]
READS = [(one, OK) for one in (*INSIDE, span(b"ro/", b"ro0"))] + [(one, DENIED) for one in (*OUTSIDE, {"key": b"wo/k"})]
PUTS = [
    ({"key": b"app/k"}, OK),
    ({"key": b"app/k", "prev_kv": True}, OK),
    ({"key": b"app/leased", "lease": OWN_LEASE}, OK),
    ({"key": b"wo/k"}, OK),
    ({"key": b"wo/k", "prev_kv": True}, DENIED),
    ({"key": b"ro/k"}, DENIED),
    ({"key": b"jobs/k"}, DENIED),
    ({"key": b"secret/k"}, DENIED),
    ({"key": b"secret/k", "ignore_value": True}, DENIED),
    ({"key": b"secret/k", "ignore_lease": True}, DENIED),
]
DELETIONS = [
    (span(b"app/x", b"app/y", prev_kv=True), OK),
    (span(b"wo/", b"wo0"), OK),
    (span(b"wo/", b"wo0", prev_kv=True), DENIED),
    ({"key": b"wo/k", "prev_kv": True}, DENIED),
    (span(b"ro/", b"ro0"), DENIED),
    *((one, DENIED) for one in OUTSIDE),
]
OPERATIONS = [
    *(({"request_range": fields}, result) for fields, result in READS),
    *(({"request_put": fields}, result) for fields, result in PUTS),
    *(({"request_delete_range": fields}, result) for fields, result in DELETIONS),
    *(({"request_txn": {"compare": [fields]}}, result) for fields, result in READS),
]
EMPTY_RANGE = span(b"b", b"a")  # A watch on this range is rejected, so its stream stays without watchers.
WITH_FOREIGN_LEASE = {"key": b"app/k", "lease": FOREIGN_LEASE}
USER_MANAGEMENT = """
    Auth.AuthEnable Auth.AuthDisable Auth.UserAdd Auth.UserGet Auth.UserList Auth.UserDelete Auth.UserChangePassword
    Auth.UserGrantRole Auth.UserRevokeRole Auth.RoleAdd Auth.RoleGet Auth.RoleList Auth.RoleDelete
    Auth.RoleGrantPermission Auth.RoleRevokePermission
"""
NOT_SUPPORTED = """
    Cluster.MemberAdd Cluster.MemberRemove Cluster.MemberUpdate
    Cluster.MemberPromote Maintenance.Downgrade Health.List
"""

CASES = [
    *(Case("KV.Range", fields, result) for fields, result in READS),
    Case("KV.Range", {"key": b"secret/k", "serializable": True}, DENIED),
    Case("KV.Range", {"key": b"secret/k", "revision": 2}, DENIED),
    Case("KV.Range", {"key": b"secret/" + bytes(2000)}, DENIED),
    Case("KV.Range", span(b"secret/", b"secret0", count_only=True), DENIED),
    Case("KV.Range", span(b"secret/", b"secret0", keys_only=True, sort_order="DESCEND"), DENIED),
    *(Case("KV.RangeStream", fields, result) for fields, result in READS),
    *(Case("KV.Put", fields, result) for fields, result in PUTS),
    Case("KV.Put", WITH_FOREIGN_LEASE, DENIED),
    Case("KV.Put", {**WITH_FOREIGN_LEASE, "prev_kv": True}, DENIED),
    *(Case("KV.DeleteRange", fields, result) for fields, result in DELETIONS),
    *(Case("KV.Txn", {"compare": [fields]}, result) for fields, result in READS),
    *(Case("KV.Txn", {"success": [operation]}, result) for operation, result in OPERATIONS),
    # A transaction without comparisons succeeds, so these operations are in branches that are not taken.
    *(Case("KV.Txn", {"failure": [operation]}, result) for operation, result in OPERATIONS),
    *(Case("KV.Txn", {"success": [{"request_txn": {"failure": [one]}}]}, result) for one, result in OPERATIONS),
    Case("KV.Txn", {"compare": [{"key": b"secret/k"}], "success": [{"request_put": {"key": b"app/k"}}]}, DENIED),
    Case("KV.Txn", {"success": [{"request_put": {"key": b"app/j"}}, {"request_put": {"key": b"secret/k"}}]}, DENIED),
    Case("KV.Txn", {"success": [{"request_put": WITH_FOREIGN_LEASE}]}, DENIED),
    Case("KV.Txn", {"success": [{"request_txn": {"success": [{"request_put": WITH_FOREIGN_LEASE}]}}]}, DENIED),
    Case("KV.Compact", {"revision": 2}, DENIED),
    *(Case("Watch.Watch", {"create_request": fields}, result) for fields, result in READS),
    Case("Watch.Watch", {"create_request": {}}, DENIED),
    Case("Watch.Watch", {"create_request": {"key": b"wo/k", "prev_kv": True, "start_revision": 1}}, DENIED),
    Case("Lease.LeaseGrant", {"TTL": 600}, OK),
    Case("Lease.LeaseKeepAlive", {"ID": OWN_LEASE}, OK),
    Case("Lease.LeaseKeepAlive", {"ID": FOREIGN_LEASE}, DENIED),
    Case("Lease.LeaseTimeToLive", {"ID": OWN_LEASE, "keys": True}, OK),
    Case("Lease.LeaseTimeToLive", {"ID": FOREIGN_LEASE, "keys": True}, DENIED),
    Case("Lease.LeaseTimeToLive", {"ID": FOREIGN_LEASE}, OK),
    Case("Lease.LeaseRevoke", {"ID": FOREIGN_LEASE}, DENIED),
    Case("Lease.LeaseLeases", {}, DENIED),
    Case("Lock.Lock", {"name": b"jobs/lock", "lease": OWN_LEASE}, OK),
    Case("Lock.Unlock", {"key": b"jobs/lock/10"}, OK),
    Case("Lock.Lock", {"name": b"secret/lock"}, DENIED),
    Case("Lock.Lock", {"name": b"ro/lock"}, DENIED),
    Case("Lock.Lock", {"name": b"jobs/lock", "lease": FOREIGN_LEASE}, DENIED),
    Case("Lock.Unlock", {"key": FOREIGN_ENTRY}, DENIED),
    Case("Election.Campaign", {"name": b"jobs/election", "lease": OWN_LEASE}, OK),
    Case("Election.Leader", {"name": b"jobs/election"}, OK),
    Case("Election.Observe", {"name": b"jobs/election"}, OK),
    Case("Election.Campaign", {"name": b"secret/election"}, DENIED),
    Case("Election.Leader", {"name": b"secret/election"}, DENIED),
    Case("Election.Observe", {"name": b"secret/election"}, DENIED),
    Case("Election.Proclaim", {"leader": {"name": b"jobs/election", "key": FOREIGN_ENTRY, "rev": 2}}, DENIED),
    Case("Election.Resign", {"leader": {"name": b"jobs/election", "key": FOREIGN_ENTRY, "rev": 2}}, DENIED),
    Case("Cluster.MemberList", {}, OK),
    Case("Maintenance.Status", {}, OK),
    Case("Maintenance.Alarm", {"action": "GET"}, OK),
    Case("Maintenance.Alarm", {"action": "DEACTIVATE"}, DENIED),
    Case("Maintenance.Alarm", {"action": "ACTIVATE"}, DENIED),
    Case("Maintenance.Defragment", {}, DENIED),
    Case("Maintenance.Hash", {}, DENIED),
    Case("Maintenance.HashKV", {}, DENIED),
    Case("Maintenance.Snapshot", {}, DENIED),
    Case("Maintenance.MoveLeader", {"targetID": 1}, DENIED),
    Case("Auth.AuthStatus", {}, DENIED),
    *(Case(method, {}, DENIED) for method in USER_MANAGEMENT.split()),
    Case("Auth.Authenticate", {"name": "narrow", "password": "wrong"}, "INVALID_ARGUMENT", public=True),
    Case("Health.Watch", {}, OK, public=True),
    Case("Health.Check", {}, OK, public=True),
    *(Case(method, {}, UNSUPPORTED, public=True) for method in NOT_SUPPORTED.split()),
]


class Result(NamedTuple):
    code: str
    message: str = ""


@dataclass
class Setup:
    member: CertifyingMember
    runner: asyncio.Runner
    admin_token: str = ""
    narrow_token: str = ""

    def grpc(self, token: str = "", certificate: TlsFiles | None = None) -> EtcdClient:
        pair = (certificate.key.read_bytes(), certificate.certificate.read_bytes()) if certificate else ()
        credentials = grpc.ssl_channel_credentials(self.member.own.authority.read_bytes(), *pair)
        return EtcdClient(self.member.url, token, credentials)

    def http(self, token: str = "", certificate: TlsFiles | None = None) -> httpx.Client:
        headers, context = {"authorization": token} if token else {}, self.member.context(certificate)
        return httpx.Client(base_url=self.member.url, verify=context, headers=headers, trust_env=False, timeout=20)

    def revision(self) -> int:
        status = self.runner.run(self.member.cluster.status("a"))
        return status["revision"]

    @contextlib.contextmanager
    def without_authentication(self) -> Iterator[None]:
        self.runner.run(self.member.switch_authentication(False))
        try:
            yield
        finally:
            self.admin_token = self.runner.run(self.member.switch_authentication(True))

    def results(
        self, protocol: str, token: str = "", certificate: TlsFiles | None = None
    ) -> Iterator[tuple[Case, Result]]:
        """Runs every case that the protocol has a route for."""
        with self.grpc(token, certificate) as client, self.http(token, certificate) as http:
            for case in CASES:
                method = METHODS[case.method]
                path = f"/{method.containing_service.full_name}/{method.name}"
                request = GetMessageClass(method.input_type)(**case.fields)
                response_type = GetMessageClass(method.output_type)
                if protocol == "grpc":
                    yield case, _over_grpc(client, path, request, response_type)
                elif path in PATHS:
                    yield case, _over_gateway(http, PATHS[path], request, response_type, method.server_streaming)


def _over_grpc(client: EtcdClient, path: str, request: Any, response_type: Any) -> Result:
    stub = client.channel.unary_stream(path, type(request).SerializeToString, response_type.FromString)
    call = stub(request, timeout=20, metadata=client.metadata)
    try:
        return _result_of(next(call))
    except grpc.RpcError as error:
        return Result(error.code().name, error.details())
    finally:
        call.cancel()


def _over_gateway(http: httpx.Client, path: str, request: Any, response_type: Any, streams: bool) -> Result:
    with http.stream("POST", path, json=MessageToDict(request)) as response:
        document = json.loads(next(response.iter_lines()) if streams else response.read())
    status = document["error"] if isinstance(document.get("error"), dict) else document
    if "code" in status:
        return Result(Code(status["code"]).name, status["message"])
    return _result_of(ParseDict(document.get("result", document), response_type()))


def _result_of(response: Any) -> Result:
    """etcd reports a rejected watcher in a response, so that the other watchers of its stream continue."""
    reason = getattr(response, "cancel_reason", "")
    if rejection := re.fullmatch(r"rpc error: code = (\w+) desc = (.*)", reason):
        return Result(re.sub(r"\B(?=[A-Z])", "_", rejection[1]).upper(), rejection[2])
    return Result(reason or OK)


@pytest.fixture(scope="module")
def setup(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Setup]:
    with asyncio.Runner() as runner:
        stack = contextlib.AsyncExitStack()
        try:
            member = runner.run(stack.enter_async_context(certifying_member(tmp_path_factory.mktemp("access"))))
            made = Setup(member, runner, runner.run(member.switch_authentication(True)))
            made.narrow_token = runner.run(member.admin("tokens", name="narrow", **NARROW))["token"]
            runner.run(member.admin("tokens", name="certified", certificate=True, **NARROW))
            with made.grpc(made.admin_token) as admin:
                for lease in (OWN_LEASE, FOREIGN_LEASE, SHARED_LEASE):
                    admin.call("LeaseGrant", ID=lease, TTL=3600)
                assert admin.call("Campaign", name=b"secret/election", lease=FOREIGN_LEASE).leader.rev == 2
                admin.call("Put", key=b"app/leased", lease=OWN_LEASE)
                for key in (b"app/shared", b"secret/shared"):
                    admin.call("Put", key=key, lease=SHARED_LEASE)
                for key in (b"app/k", b"ro/k", b"wo/k", b"secret/k"):
                    admin.call("Put", key=key, value=b"value")
            yield made
        finally:
            runner.run(stack.aclose())


PROTOCOLS = pytest.mark.parametrize("protocol", ["grpc", "gateway"])


def test_table_covers_every_method() -> None:
    assert {case.method for case in CASES} == METHODS.keys()


@PROTOCOLS
@pytest.mark.parametrize("credentials", ["none", "unknown token", "unknown certificate", "unknown token, certificate"])
def test_only_public_methods_serve_an_unknown_client(setup: Setup, protocol: str, credentials: str) -> None:
    invalid = Result("UNAUTHENTICATED", "etcdserver: invalid auth token")
    token, name, expected = {
        "none": ("", "", Result("INVALID_ARGUMENT", "etcdserver: user name is empty")),
        "unknown token": ("narrow.wrong", "", invalid),
        "unknown certificate": ("", "admin", Result("UNAUTHENTICATED", "oarlock: there is no valid certificate token")),
        "unknown token, certificate": ("narrow.wrong", "certified", invalid),
    }[credentials]
    before = setup.revision()
    for case, result in setup.results(protocol, token, setup.member.certificate(name) if name else None):
        if case.public:
            assert result.code == case.narrow, (case, result)
            assert result.code != UNSUPPORTED or "is not supported; " in result.message, (case, result)
        else:
            assert (result.code, result.message[: len(expected.message)]) == expected, case
    assert setup.revision() == before


@PROTOCOLS
@pytest.mark.parametrize("credentials", ["token", "certificate"])
def test_narrow_client_stays_within_its_prefixes(setup: Setup, protocol: str, credentials: str) -> None:
    given = (f"Bearer {setup.narrow_token}",) if credentials == "token" else ("", setup.member.certificate("certified"))
    wrong, before = [], setup.revision()
    for case, result in setup.results(protocol, *given):
        after = setup.revision()
        if result.code != case.narrow or (result.code != OK and after != before):
            wrong.append((case, result))
        assert result.code != DENIED or result.message == "etcdserver: permission denied", case
        before = after
    assert wrong == []


@PROTOCOLS
def test_every_method_needs_a_required_certificate(setup: Setup, protocol: str) -> None:
    token, before = setup.narrow_token, setup.revision()
    with setup.without_authentication():
        for case, result in setup.results(protocol, token):
            assert result.code == "UNAUTHENTICATED", (case, result)
            assert "requires a client certificate" in result.message, case
        with EtcdClient(setup.member.url) as plaintext, setup.grpc("", setup.member.own) as member:
            assert status_of(plaintext.call, "Range", key=b"secret/k")[0] == "UNAUTHENTICATED"
            assert status_of(member.call, "Range", key=b"secret/k")[0] == "UNAVAILABLE"
        with setup.grpc("", setup.member.certificate("anybody")) as certified:
            assert certified.call("Range", key=b"secret/k").count == 1
    assert setup.revision() == before


def test_disabling_authentication_ends_the_streams_of_clients_without_a_certificate(setup: Setup) -> None:
    with setup.grpc(setup.narrow_token) as client:
        watch, idle, keepalive = client.stream("Watch"), client.stream("Watch"), client.stream("LeaseKeepAlive")
        watch.send(create_request={"key": b"app/quiet"})
        idle.send(create_request=EMPTY_RANGE)
        keepalive.send(ID=OWN_LEASE)
        assert (watch.receive().created, idle.receive().watch_id, keepalive.receive().TTL) == (True, -1, 3600)
        with setup.without_authentication():
            idle.send(create_request=EMPTY_RANGE)
            keepalive.send(ID=FOREIGN_LEASE)
            for stream in (watch, idle, keepalive):
                assert status_of(stream.receive)[0] == "UNAUTHENTICATED"


@pytest.mark.long
def test_revoking_a_token_ends_its_streams(setup: Setup) -> None:
    member = setup.member
    token = setup.runner.run(member.admin("tokens", name="revoked", admin=True))["token"]
    with setup.grpc(token) as client:
        watch, observe, keepalive = client.stream("Watch"), client.stream("Observe"), client.stream("LeaseKeepAlive")
        idle = client.stream("Watch")
        watch.send(create_request={"key": b"secret/k"})
        observe.send(name=b"secret/election")
        observe.end_requests()
        keepalive.send(ID=OWN_LEASE)
        idle.send(create_request=EMPTY_RANGE)
        assert all(stream.receive() is not None for stream in (watch, observe, keepalive, idle))
        setup.runner.run(member.cluster.http.delete(f"{member.process.peer_url}/admin/tokens/revoked"))
        keepalive.send(ID=OWN_LEASE)
        idle.send(create_request=EMPTY_RANGE)
        for stream in (watch, observe, keepalive, idle):
            assert status_of(stream.receive) == ("UNAUTHENTICATED", "etcdserver: invalid auth token")


def test_shared_lease_neither_reveals_nor_deletes_foreign_keys(setup: Setup) -> None:
    with setup.grpc(setup.narrow_token) as client, setup.http(f"Bearer {setup.narrow_token}") as http:
        assert http.get(f"/v1/leases/{SHARED_LEASE:x}").status_code == 403
        assert status_of(client.call, "LeaseTimeToLive", ID=SHARED_LEASE, keys=True)[0] == DENIED
        assert status_of(client.call, "LeaseRevoke", ID=SHARED_LEASE)[0] == DENIED
        assert http.post(f"/v1/leases/{SHARED_LEASE:x}/keepalive").status_code == 200
        lease = client.call("LeaseGrant", TTL=60).ID
        client.call("Put", key=b"wo/leased", lease=lease)
        assert http.get(f"/v1/leases/{lease:x}").json()["keys"] == ["wo/leased"]
        client.call("LeaseRevoke", ID=lease)


def test_any_token_can_read_the_remaining_time_of_a_lease_but_not_its_keys(setup: Setup) -> None:
    """CoreDNS derives a record's TTL from its lease, although its token can only read."""
    with setup.grpc(setup.narrow_token) as client:
        lease = client.call("LeaseTimeToLive", ID=FOREIGN_LEASE)
        assert 0 < lease.TTL < lease.grantedTTL
        assert list(lease.keys) == []
        assert status_of(client.call, "LeaseTimeToLive", ID=FOREIGN_LEASE, keys=True)[0] == DENIED


def test_gateway_rejects_a_foreign_origin_with_a_certificate(setup: Setup) -> None:
    with setup.http("", setup.member.certificate("certified")) as browser:
        body = {"key": "YXBwL2s="}
        assert browser.post("/v3/kv/put", json=body, headers={"origin": "https://other.test"}).status_code == 403
        assert browser.post("/v3/kv/put", json=body, headers={"origin": setup.member.url}).status_code == 200


def test_authenticate_accepts_a_token_or_its_secret_under_its_own_name(setup: Setup) -> None:
    dotted = setup.runner.run(setup.member.admin("tokens", name="narrow.child", read=["app/"]))["token"]
    token, secret = setup.narrow_token, setup.narrow_token.rpartition(".")[2]
    failed = ("INVALID_ARGUMENT", "etcdserver: authentication failed, invalid user ID or password")
    with setup.grpc("stale.token", setup.member.certificate("certified")) as client:
        for password in (token, secret):
            assert client.call("Authenticate", name="narrow", password=password).token == token
        assert client.call("Authenticate", name="narrow.child", password=dotted).token == dotted
        for name, password in [
            ("admin", token),
            ("admin", secret),
            ("narrow", dotted),
            ("narrow", dotted.removeprefix("narrow.")),
            ("narrow", ""),
            ("certified", ""),
            ("", ""),
        ]:
            assert status_of(client.call, "Authenticate", name=name, password=password) == failed
        with setup.without_authentication():
            disabled = status_of(client.call, "Authenticate", name="narrow", password=token)
            assert disabled == ("FAILED_PRECONDITION", "etcdserver: authentication is not enabled")
            assert not client.call("AuthStatus").enabled
    with setup.grpc(setup.admin_token) as admin:
        assert admin.call("AuthStatus").enabled


def test_unsupported_auth_methods_name_a_command(setup: Setup) -> None:
    with setup.grpc() as client:
        for name in (one.removeprefix("Auth.") for one in NOT_SUPPORTED.split() if one.startswith("Auth.")):
            command = "`oarlock auth " if name.startswith("Auth") else "`oarlock token "
            assert command in status_of(client.call, name)[1]
