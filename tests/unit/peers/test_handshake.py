"""The hello: who is let in, and what a refusal proves (rules 10, 16, 31 and 34)."""

import msgspec
import pytest
from hypothesis import given
from hypothesis import strategies as st

from oarlock.peers.client import HandshakeRejected, addresses, is_cluster_mismatch, removed_by
from oarlock.peers.handshake import (
    FORMAT_VERSION,
    MAX_HANDSHAKE_BYTES,
    STATUS,
    BadHandshake,
    Handshake,
    HandshakeKind,
    HandshakeResult,
    LocalIdentity,
    check_identity,
    decode_handshake,
    encode_handshake,
    make_handshake,
)

ME = LocalIdentity("a-01", "cluster.nonce", "http://a.example:2380", "10.0.0.1", 1)
IDLE = LocalIdentity("b-02", "", "http://b.example:2380", "10.0.0.2", 1)
MEMBER = LocalIdentity("b-02", "cluster.nonce", "http://b.example:2380", "", 1)
HELLO = make_handshake(ME, "b-02", HandshakeKind.CONTROL)


def changed(**fields: object) -> bytes:
    return msgspec.json.encode({**msgspec.to_builtins(HELLO), **fields})


def test_handshake_round_trips() -> None:
    assert decode_handshake(encode_handshake(HELLO)) == HELLO
    assert encode_handshake(HELLO).isascii()
    assert b"\n" not in encode_handshake(msgspec.structs.replace(HELLO, peer_url="http://a\r\nx: y"))


def test_known_addresses_are_omitted_if_the_handshake_would_be_too_long() -> None:
    known = {f"m-{n:016x}": "10.0.0.9" for n in range(9)}
    handshake = make_handshake(ME, "b-02", HandshakeKind.CONTROL, known)
    assert decode_handshake(encode_handshake(handshake)).known == known
    many = {f"m-{n:0250}": "10.0.0.9" for n in range(20)}
    assert decode_handshake(encode_handshake(make_handshake(ME, "b-02", HandshakeKind.CONTROL, many))) == HELLO


def test_unknown_handshake_fields_are_ignored() -> None:
    assert decode_handshake(changed(colour="green")) == HELLO


@pytest.mark.parametrize("version", [0, FORMAT_VERSION + 1, -1, 2**63])
def test_unknown_format_version_is_rejected_as_unknown_format(version: int) -> None:
    """Rule 34: whatever else has changed in it."""
    for value in (changed(format_version=version), msgspec.json.encode({"format_version": version, "node_id": [1]})):
        with pytest.raises(BadHandshake) as error:
            decode_handshake(value)
        assert error.value.verdict is HandshakeResult.UNKNOWN_FORMAT


@pytest.mark.parametrize(
    "value",
    [
        b"",
        b"null",
        b"{}",
        b"\xff\xfe",
        changed(node_id=""),
        changed(known=["10.0.0.1"]),
        changed(known={"": "10.0.0.1"}),
        changed(known={"c-03": "somewhere"}),
        changed(known={"c-03": ""}),
        changed(node_id="a b"),
        changed(node_id="a\n"),
        changed(node_id="ä-01"),
        changed(node_id="a" * 257),
        changed(target_node_id=""),
        changed(peer_url=""),
        changed(peer_url="a.example:2380"),
        changed(peer_url="ftp://a.example:2380"),
        changed(peer_url="http://a.example"),
        changed(peer_url="http://me:secret@a.example:1"),
        changed(peer_url="http://a.example:99999"),
        changed(peer_url="http://[::1:2380"),
        changed(ip="not an ip"),
        changed(kind="gossip"),
        changed(version="1"),
        changed(colour="x" * MAX_HANDSHAKE_BYTES),
    ],
)
def test_malformed_handshake_is_rejected(value: bytes) -> None:
    with pytest.raises(BadHandshake) as error:
        decode_handshake(value)
    assert error.value.verdict is HandshakeResult.BAD_HELLO


@pytest.mark.slow
@given(junk=st.one_of(st.binary(max_size=300), st.text(max_size=300).map(str.encode)))
def test_random_bytes_are_rejected_as_a_handshake(junk: bytes) -> None:
    """F7, for the hello."""
    with pytest.raises(BadHandshake):
        decode_handshake(junk)


@pytest.mark.parametrize(
    ("local", "fields", "verdict"),
    [
        (IDLE, {}, HandshakeResult.OK),  # rule 16: an Idle member takes any cluster's word ...
        (IDLE, {"target_node_id": "b-03"}, HandshakeResult.WRONG_TARGET),  # ... when it is the one that was meant
        (IDLE, {"cluster_id": ""}, HandshakeResult.WRONG_CLUSTER),  # two Idle members have nothing to say to each other
        (MEMBER, {}, HandshakeResult.OK),
        (MEMBER, {"cluster_id": "cluster.other"}, HandshakeResult.WRONG_CLUSTER),  # two bootstraps under one name
        (MEMBER, {"cluster_id": ""}, HandshakeResult.WRONG_CLUSTER),
        (MEMBER, {"target_node_id": "b-01"}, HandshakeResult.WRONG_TARGET),  # an older incarnation was meant (rule 15)
        (MEMBER, {"node_id": "b-02"}, HandshakeResult.WRONG_SENDER),  # a copy of our own data directory
    ],
)
def test_identity_check_returns_the_expected_result(
    local: LocalIdentity, fields: dict[str, str], verdict: HandshakeResult
) -> None:
    assert check_identity(local, msgspec.structs.replace(HELLO, **fields)) is verdict


def test_every_handshake_result_has_an_http_status() -> None:
    assert set(STATUS) == set(HandshakeResult)
    assert [
        STATUS[v] for v in (HandshakeResult.WRONG_CLUSTER, HandshakeResult.WRONG_TARGET, HandshakeResult.REMOVED)
    ] == [409, 409, 410]
    assert [STATUS[v] for v in (HandshakeResult.UNKNOWN_FORMAT, HandshakeResult.NOT_READY)] == [426, 503]


def rejection(status: int, code: str, node_id: str = "b-02", cluster_id: str = "cluster.nonce") -> HandshakeRejected:
    response = Handshake(1, cluster_id, node_id, "http://b:1", "", "a-01", 1, HandshakeKind.HELLO)
    return HandshakeRejected(status, code, "", response)


def test_removal_is_accepted_only_from_a_member_of_the_same_cluster() -> None:
    """Rule 10: `Removed` is for good, so a 410 counts only from the member asked, in our own cluster."""
    assert removed_by(HELLO, rejection(410, "removed")) == "b-02"
    assert (
        removed_by(HELLO, rejection(410, "removed", node_id="b-03")) == "b-03"
    )  # who took the place of the one we knew
    assert removed_by(HELLO, rejection(410, "removed", cluster_id="cluster.other")) is None
    assert removed_by(HELLO, rejection(410, "gone")) is None
    assert removed_by(HELLO, rejection(409, "removed")) is None
    assert removed_by(HELLO, HandshakeRejected(410, "removed", "", None)) is None
    idle = msgspec.structs.replace(HELLO, cluster_id="")
    assert removed_by(idle, rejection(410, "removed", cluster_id="")) is None


def test_only_the_intended_peer_can_report_this_member_as_stale() -> None:
    assert is_cluster_mismatch(HELLO, rejection(409, "wrong_cluster", cluster_id="cluster.other"))
    assert not is_cluster_mismatch(HELLO, rejection(409, "wrong_cluster", node_id="b-03", cluster_id="cluster.other"))
    # it says our own cluster's name: it contradicts itself
    assert not is_cluster_mismatch(HELLO, rejection(409, "wrong_cluster"))
    assert not is_cluster_mismatch(HELLO, rejection(409, "wrong_target", cluster_id="cluster.other"))


def test_ip_from_the_handshake_is_tried_before_the_hostname() -> None:
    first, second = addresses("https://m-0.peers:2380", "10.1.2.3")
    assert (first.base_url, first.connect_to, first.host, first.name) == (
        "https://10.1.2.3:2380",
        "10.1.2.3",
        "m-0.peers:2380",
        "m-0.peers",  # TLS and the Host header still name the member
    )
    assert (second.base_url, second.connect_to) == ("https://m-0.peers:2380", "m-0.peers")
    assert [a.base_url for a in addresses("http://m:1", "fd00::1")] == ["http://[fd00::1]:1", "http://m:1"]
    assert [a.base_url for a in addresses("http://[fd00::1]:1", "fd00::1")] == ["http://[fd00::1]:1"]
    assert [a.base_url for a in addresses("http://m:1", "")] == ["http://m:1"]
