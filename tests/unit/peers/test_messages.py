"""The messages' codec: every message survives the way, and nothing that is none gets through."""

import typing

import msgspec
import pytest
from hypothesis import given
from hypothesis import strategies as st
from tests.unit.peers.support import EXAMPLE_IDS, EXAMPLES, A, B

from oarlock.peers.messages import (
    KINDS,
    Forward,
    ForwardReply,
    PeerMessage,
    Report,
    StreamKind,
    Undecodable,
    decode_message,
    encode_message,
)
from oarlock.raft import messages as raft


def test_examples_cover_every_message_type() -> None:
    assert {type(example) for example in EXAMPLES} == set(typing.get_args(PeerMessage))


@pytest.mark.parametrize("message", EXAMPLES, ids=EXAMPLE_IDS)
def test_message_round_trips(message: PeerMessage) -> None:
    assert decode_message(encode_message(message)) == message


@pytest.mark.parametrize("message", EXAMPLES, ids=EXAMPLE_IDS)
def test_unknown_trailing_field_is_ignored(message: PeerMessage) -> None:
    """Rule 34: a newer member may say more in a message that we know."""
    fields = msgspec.msgpack.decode(encode_message(message))
    assert decode_message(msgspec.msgpack.encode([*fields, "from the future"])) == message


def test_only_commands_travel_on_the_data_stream() -> None:
    """Rule 11: what keeps leadership, and the acknowledgements, never wait behind appended data."""
    on_data = {type(message) for message in EXAMPLES if KINDS[type(message)] is StreamKind.DATA}
    assert on_data == {raft.Append, raft.CommitNotice, Forward, ForwardReply}


def test_message_tags_are_stable() -> None:
    tags = {type(message).__name__: msgspec.msgpack.decode(encode_message(message))[0] for message in EXAMPLES}
    assert tags == {name: position for position, name in enumerate(EXAMPLE_IDS, start=1)}


@given(junk=st.binary(max_size=200))
def test_random_bytes_decode_to_a_message_or_raise_undecodable(junk: bytes) -> None:
    """F7: whatever a peer's frame holds, it is a message or it is Undecodable."""
    try:
        message = decode_message(junk)
    except Undecodable:
        return
    assert type(message) in typing.get_args(PeerMessage)


@given(
    message=st.sampled_from(EXAMPLES),
    position=st.integers(0, 6),
    value=st.one_of(st.none(), st.integers(-(2**63), 2**64 - 1), st.text(max_size=5), st.floats(), st.just([[]])),
)
def test_message_with_one_wrong_field_decodes_or_raises_undecodable(
    message: PeerMessage, position: int, value: object
) -> None:
    """F7: the same, close to a valid message: a field of another type, or a number beyond all sense."""
    fields = msgspec.msgpack.decode(encode_message(message))
    fields[position % len(fields)] = value
    try:
        decoded = decode_message(msgspec.msgpack.encode(fields))
    except Undecodable:
        return
    assert type(decoded) in typing.get_args(PeerMessage)


@pytest.mark.parametrize("junk", [b"", b"\xc1", msgspec.msgpack.encode([99, A, B]), msgspec.msgpack.encode({"a": 1})])
def test_malformed_message_raises_undecodable(junk: bytes) -> None:
    with pytest.raises(Undecodable):
        decode_message(junk)
    with pytest.raises(Undecodable):
        decode_message(b"\x91" * 5000)  # nested deeper than any parser would follow


class FirstReport(msgspec.Struct, array_like=True, tag=16):
    """As the first release has it."""

    sender: str
    to: str
    low_on_space: bool
    states: tuple[tuple[int, str], ...] = ()
    since: int | None = None


def test_report_is_compatible_with_the_first_release() -> None:
    """Rule 34: a field more at the end, with a default."""
    states = ((256, "ab" * 16),)
    old = msgspec.msgpack.decode(encode_message(Report(B, A, True, states, 200, True)), type=FirstReport)
    assert (old.sender, old.low_on_space, old.states, old.since) == (B, True, states, 200)
    new = decode_message(msgspec.msgpack.encode(FirstReport(B, A, True, states, 200)))
    assert new == Report(B, A, True, states, 200, outgrown=False)
