"""Scopes, the origin of a data directory, and the records of duplicates (rules 38 and 39)."""

from pathlib import Path

import pytest
from msgspec.structs import replace

from oarlock.cluster.scope import check_scope, may_follow, scope_of, scopes_differ
from oarlock.peers.client import HandshakeRejected, is_cluster_mismatch, removed_by
from oarlock.peers.duplicates import MAX_TRACKED, Duplicates
from oarlock.peers.handshake import Handshake, HandshakeKind, LocalIdentity, Process, make_handshake
from oarlock.raft.types import Configuration, Member, PlacedConfiguration
from oarlock.runtime.settings import NodeSettings
from oarlock.runtime.startup.data_origin import foreign_origin, without_original_urls
from oarlock.storage.identity import Identity, encode_identity
from oarlock_operator import names


def pod(namespace: str, number: int = 0, scheme: str = "http") -> str:
    return names.peer_url("db", namespace, f"db-{number}", scheme)


def members(*urls: str) -> tuple[Member, ...]:
    return tuple(Member(f"db-{number}-00", url, url) for number, url in enumerate(urls))


def placed(**groups: tuple[Member, ...]) -> PlacedConfiguration:
    return PlacedConfiguration(1, 1, Configuration(**groups))


def settings(url: str, scope: str = "") -> NodeSettings:
    return NodeSettings("db-0", Path("data"), url, url, "token", scope=scope)


PROD, STAGING, HOST, OTHER_HOST = pod("prod"), pod("staging"), "http://10.0.0.1:2380", "http://10.0.0.9:2380"
IN_PROD = members(PROD, pod("prod", 1))
IDENTITY = Identity(name="db-0", node_id="db-0-00", cluster_id="c+1")


@pytest.mark.parametrize(
    ("url", "scope"),
    [
        (PROD, "prod/db"),
        ("https://a-1-12.a-1-peers.n-2.svc.cluster.local.:2380", "n-2/a-1"),
        ("http://DB-0.db-peers.Prod.svc:2380/path", "prod/db"),
        ("http://db-0.other-peers.prod.svc:2380", ""),
        ("http://db-0.db-peers.prod.svcs:2380", ""),
        (HOST, ""),
        ("http://[::1", ""),
    ],
)
def test_the_default_scope_comes_from_the_url_of_a_pod(url: str, scope: str) -> None:
    assert scope_of(url) == scope


@pytest.mark.parametrize("scope", ["a\nb", " a", "é" * 129])
def test_an_invalid_scope_is_rejected(scope: str) -> None:
    with pytest.raises(ValueError, match="not a valid scope"):
        check_scope(scope)


@pytest.mark.parametrize(
    ("one", "other", "differ"),
    [
        (("prod/db", PROD), ("", pod("staging", 1)), True),
        (("prod/db", PROD), ("", pod("prod", 1, "https")), False),
        (("a", HOST), ("b", HOST), True),
        (("a", HOST), ("", OTHER_HOST), False),
        (("a", PROD), ("prod/db", pod("prod", 1)), False),
        (("a", PROD), ("b", pod("prod", 1)), True),
        (("a", PROD), ("a", STAGING), False),
    ],
)
def test_scopes_differ_compares_explicit_and_default_scopes(
    one: tuple[str, str], other: tuple[str, str], differ: bool
) -> None:
    assert scopes_differ(*one, *other) == scopes_differ(*other, *one) == differ


@pytest.mark.parametrize(
    ("stored", "configuration", "now", "origin"),
    [
        pytest.param("prod/db", None, settings(STAGING), "prod/db", id="bound"),
        pytest.param("prod", None, settings(HOST), "prod", id="bound, started without a scope"),
        pytest.param("prod/db", None, settings(PROD, "named"), None, id="the default scope gets a name"),
        pytest.param(None, placed(voters=IN_PROD), settings(STAGING), "prod/db", id="voter"),
        pytest.param(None, placed(learners=IN_PROD), settings(STAGING), "prod/db", id="learner"),
        pytest.param(None, placed(outgoing=IN_PROD), settings(STAGING), "prod/db", id="outgoing"),
        pytest.param(None, placed(voters=IN_PROD[1:]), settings(STAGING), "prod/db", id="removed or not yet added"),
        pytest.param(None, placed(voters=members(STAGING, PROD)), settings(STAGING), "prod/db", id="half moved"),
        pytest.param(None, placed(voters=IN_PROD), settings(HOST), "prod/db", id="outside of Kubernetes"),
        pytest.param(None, placed(voters=IN_PROD), settings(pod("prod", 0, "https")), None, id="TLS enabled"),
        pytest.param(None, placed(voters=IN_PROD), settings(PROD, "named"), None, id="first explicit scope"),
        pytest.param(None, placed(voters=members(HOST)), settings(HOST, "a"), None, id="first scope"),
        pytest.param(None, placed(voters=members(HOST)), settings(OTHER_HOST), None, id="moved"),
        pytest.param(None, placed(voters=members(HOST)), settings(OTHER_HOST, "a"), "10.0.0.1:2380", id="both"),
        pytest.param(None, None, settings(STAGING), None, id="no log"),
    ],
)
def test_foreign_origin_detects_a_directory_from_a_different_scope(
    stored: str | None, configuration: PlacedConfiguration | None, now: NodeSettings, origin: str | None
) -> None:
    assert foreign_origin(replace(IDENTITY, scope=stored), now, [configuration] if configuration else []) == origin


def test_identity_with_a_scope_still_uses_format_1() -> None:
    assert encode_identity(replace(IDENTITY, scope="prod")).startswith(b'{"format":1,')


def test_a_copy_reports_no_url_of_the_original() -> None:
    joint = placed(voters=IN_PROD, learners=IN_PROD, outgoing=IN_PROD)
    in_staging = members(STAGING, pod("staging", 1))
    assert without_original_urls(joint, "db-0-00", settings(STAGING)) == placed(
        voters=in_staging, learners=in_staging, outgoing=in_staging
    )
    own, other = without_original_urls(joint, "db-0-00", settings(HOST)).configuration.voters
    assert (own.peer_url, may_follow(HOST, other.peer_url), may_follow(HOST, other.client_url)) == (HOST, False, False)


HELLO = make_handshake(
    LocalIdentity("b-00", "c+1", HOST, "", 1, scope="prod", process_id="2"), "a-00", HandshakeKind.DATA
)


def test_rejection_from_a_different_scope_is_ignored() -> None:
    for scope, believed in (("prod", True), ("staging", False)):
        response = replace(HELLO, node_id="a-00", scope=scope)
        assert bool(removed_by(HELLO, HandshakeRejected(410, "removed", "", response))) == believed
        assert (
            is_cluster_mismatch(HELLO, HandshakeRejected(409, "wrong_cluster", "", replace(response, cluster_id="x")))
            == believed
        )


class Records:
    def __init__(self) -> None:
        self.connected: Process | None = (HOST, "", "1")
        self.found: list[Handshake] = []
        self.duplicates = Duplicates(lambda _: self.connected, self.found.append, confirm_ticks=4, keep_ticks=10)

    def tick(self, count: int) -> None:
        for _ in range(count):
            self.duplicates.tick()


def test_process_that_outlasts_a_silent_stream_is_not_a_duplicate() -> None:
    records = Records()
    assert records.duplicates.rejects(HELLO)
    records.tick(3)
    records.connected = None
    records.tick(3)
    assert (records.duplicates.rejects(HELLO), records.found) == (False, [])


def test_a_duplicate_is_rejected_while_it_retries_and_forgotten_later() -> None:
    records, handshake = Records(), HELLO
    assert records.duplicates.rejects(handshake)
    records.tick(4)
    records.connected = None
    records.tick(9)
    assert (records.duplicates.rejects(handshake), records.duplicates.recent, records.found) == (
        True,
        ("b-00",),
        [handshake],
    )
    records.tick(9)
    assert records.duplicates.recent
    records.tick(1)
    assert (records.duplicates.recent, records.duplicates.rejects(handshake)) == ((), False)


def test_the_records_of_duplicates_are_bounded() -> None:
    records = Records()
    for number in range(3 * MAX_TRACKED):
        records.duplicates.rejects(replace(HELLO, node_id=f"suspect-{number}"))
        records.duplicates.report(replace(HELLO, node_id=f"found-{number}"))
    records.tick(4)
    assert (len(records.duplicates.recent), len(records.found)) == (MAX_TRACKED, 4 * MAX_TRACKED)
