"""Everything that is read from outside: whatever the bytes are, a value or the error that is declared, within bounds.

Bytes are made of valid ones, bent: bits flipped, cut, doubled, joined. Pure noise never gets past a magic number.
"""

import asyncio
import datetime
import json
import tempfile
import tracemalloc
from collections import Counter
from collections.abc import AsyncIterator, Callable, Iterator, Mapping
from contextlib import asynccontextmanager, suppress
from functools import partial
from pathlib import Path
from random import Random

import httpx
import msgspec
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st
from pydantic import BaseModel
from tests.property.fuzz_support import bends, mutated
from tests.support.encoding import encode_frame
from tests.support.old_entries import legacy_activation, legacy_call
from tests.support.state_machine_driver import Driver
from tests.unit.peers.support import EXAMPLE_IDS, EXAMPLES

from oarlock import Machine, Value, command
from oarlock.api.http import request_values
from oarlock.api.http.errors import ApiError
from oarlock.api.http.request_headers import RequestHeaders, fence_of
from oarlock.api.kv import keys, listing, parameters, watch
from oarlock.api.limits import Limits
from oarlock.cli.dev.ca import DevCa
from oarlock.client.responses import error_of
from oarlock.cluster.token import decode_token
from oarlock.errors import Error as OarlockError
from oarlock.kv import KvMachine
from oarlock.kv.commands import decode_operation, encode_delete, encode_put
from oarlock.machine import Status, UnknownEntry
from oarlock.machine.auth.tokens import AuthState, Token, digest_of
from oarlock.machine.command import Batch, Command, decode_batch, encode_batch
from oarlock.machine.permissions import Permissions
from oarlock.peers.asgi import _stream_kind
from oarlock.peers.client import DialAddress, _decode_rejection
from oarlock.peers.frames import FrameError, FrameReader
from oarlock.peers.handshake import BadHandshake, Handshake, HandshakeKind, decode_handshake, encode_handshake
from oarlock.peers.incoming import Link
from oarlock.peers.messages import KINDS, PeerMessage, StreamKind, Undecodable, decode_message, encode_message
from oarlock.peers.options import PeerCounters, PeerOptions
from oarlock.peers.snapshot_serve import evaluate_range
from oarlock.peers.stream_client import StreamBroken, StreamConnection
from oarlock.raft.configurations import encode, placed_of
from oarlock.raft.errors import RemoteError
from oarlock.raft.types import Configuration, Entry, EntryKind, HardState, Member, PlacedConfiguration, SnapshotMeta
from oarlock.storage.errors import Corrupt, NewerFormat
from oarlock.storage.frame import (
    ORIGIN,
    Frame,
    LogPosition,
    decode_frame,
    decode_header,
    encode_header,
    encode_payload,
    headers_after,
)
from oarlock.storage.identity import Identity, decode_identity, encode_identity
from oarlock.storage.segment import decode_segment_header, encode_segment_header
from oarlock.storage.snapshots import decode_meta, encode_meta
from oarlock.tls import certificate_infos
from oarlock.typed import TypedMachine
from oarlock.wire.admin_models import (
    BootstrapRequest,
    ConfigurationRequest,
    MemberModel,
    NotesRequest,
    ResetRequest,
    TransferRequest,
)

MEMBER = Member("a-00000000000000ff", "http://a:2380", "http://a:2379")
PLACED = PlacedConfiguration(3, 1, Configuration((MEMBER,)))
META = SnapshotMeta(7, 2, 1000, PLACED, 1, 4096, "0" * 64)
ENTRY = Entry(8, 2, 0, 1001, encode_batch(Batch(5, (Command(encode_put(b"key", b"value"), "idem", bytes(16)),))))
HELLO = Handshake(1, "c+1", MEMBER.id, MEMBER.peer_url, "10.0.0.1", "b-00000000000000fe", 1, HandshakeKind.DATA)
NONCE = bytes(range(16))
MAX_BYTES = 8 << 20


def wal_bytes() -> bytes:
    payload = encode_payload(Frame(HardState(2, MEMBER.id, 7), (ENTRY,), META))
    header, _ = encode_header(
        NONCE, LogPosition(1, 64), ORIGIN, ORIGIN, 0, Frame(HardState(2), (ENTRY,)), False, payload
    )
    return bytes(64) + header + payload


def read_wal(data: bytes) -> None:
    header = decode_header(data, 64, 1, NONCE)
    if header is not None:
        decode_frame(data, header)
    headers_after(data, 0, 1, NONCE)


def read_configuration(data: bytes) -> None:
    placed_of(Entry(9, 2, EntryKind.CONFIGURATION, 1001, data))


TTL = ("lease", "ttl_seconds")  # which exclude each other


def only(given: Mapping[str, bytes], name: str) -> Mapping[str, bytes]:
    return {name: given[name]} if name in given else {}


QUERY_READERS: dict[str, Callable[[Mapping[str, bytes]], object]] = {
    "limit": lambda given: request_values.number(given, "limit", 1, 1000),
    "revision": lambda given: request_values.number(given, "revision", 1, request_values.MAX_REVISION),
    "consistency": request_values.freshness_of,
    "key_b64": lambda given: request_values.key_of(b"/v1/kv", b"/v1/kv", given, Limits()),
    **{name: partial(request_values.flag, name=name) for name in ("keys_only", "count_only", "redirect", "idempotent")},
    "remaining_ttl": partial(request_values.flag, name="remaining_ttl"),
    "prefix": lambda given: given.get("prefix"),
    "after": lambda given: given.get("after"),
    "min_revision": lambda given: request_values.number(given, "min_revision", 1, request_values.MAX_REVISION),
    "wait_revision": lambda given: request_values.number(given, "wait_revision", 0, request_values.MAX_REVISION),
    "wait_seconds": lambda given: request_values.number(given, "wait_seconds", 0, keys.MAX_WAIT_SECONDS),
    **{name: partial(lambda given, name: parameters.lease_option(only(given, name)), name=name) for name in TTL},
}


def read_query(data: bytes) -> None:
    """Each parameter by itself, so that one that is refused hides no other; the first refusal is raised."""
    given, rejections = request_values.parse_query(data, frozenset(QUERY_READERS)), []
    for read in QUERY_READERS.values():
        try:
            read(given)
        except ApiError as error:
            rejections.append(error)
    assert {(error.status, error.code) for error in rejections} <= DOCUMENTED, rejections
    if rejections:
        raise rejections[0]


DOCUMENTED = {(400, "invalid_argument"), (400, "empty_key"), (413, "request_too_large")}


def read_key(data: bytes) -> None:
    request_values.key_of(data, b"/v1/kv", {}, Limits())


QUERY = (
    b"limit=10&prefix=%61&revision=3&consistency=stale&after=b+c&keys_only=true&count_only&redirect=false"
    b"&idempotent=true&key_b64=YQ==&min_revision=2&wait_revision=0&wait_seconds=5&lease=1f&ttl_seconds=2.5"
    b"&remaining_ttl=true"
)


def read_headers(data: bytes) -> None:
    for parse in (request_values.idempotency_key, request_values.request_id, request_values.content_length):
        parse(data)
    request_values.parse_etag(data, "If-Match")


CONDITION_READERS: dict[bytes, Callable[[RequestHeaders], object]] = {
    b"if-match": partial(parameters.conditions_of, key=b"a"),
    b"if-none-match": partial(parameters.conditions_of, key=b"a"),
    b"oarlock-fence": fence_of,
    b"last-event-id": watch.resume_revision,
}


def read_conditions(data: bytes) -> None:
    """As each of these headers. What all refuse is refused."""
    rejections = []
    for name, read in CONDITION_READERS.items():
        try:
            read(RequestHeaders({name: data}))
        except ApiError as error:
            rejections.append(error)
    assert {(error.status, error.code) for error in rejections} <= DOCUMENTED, rejections
    if len(rejections) == len(CONDITION_READERS):
        raise rejections[0]


CONDITIONS = b'"42", W/"43", "44"'


def read_credentials(data: bytes) -> None:
    """Whoever sends it is nobody, or the one whose secret it is."""
    access = AuthState(on=True, tokens={"web": Token("web", 1, digest_of(b"web.secret"), Permissions(), 0)})
    token = access.find(data, 0)
    assert (token is not None) == (data == b"web.secret")


def read_error(data: bytes) -> None:
    """Of a member, or of whatever else listens there."""
    found = error_of(httpx.Response(409, content=data, request=httpx.Request("GET", "http://a")))
    assert isinstance(found, OarlockError)


RESPONSE = (
    b"HTTP/1.1 200 OK\r\ncontent-type: application/octet-stream\r\ntransfer-encoding: chunked\r\n\r\n"
    b"10\r\n" + encode_frame(b"8 bytes!") + b"\r\n9\r\n" + encode_frame(b"y") + b"\r\n0\r\n\r\n"
)
REFUSAL = b'{"type":"about:blank","title":"Gone","status":410,"detail":"it was removed","code":"removed"}'


class NoTransport(asyncio.Transport):
    """Of a connection whose bytes are handed to it by hand."""

    def write(self, data: object) -> None:
        pass

    def pause_reading(self) -> None:
        pass

    def resume_reading(self) -> None:
        pass

    def get_write_buffer_size(self) -> int:
        return 0

    def is_closing(self) -> bool:
        return False

    def abort(self) -> None:
        pass


def read_response(data: bytes) -> None:
    """As a socket hands it over, in two pieces, and then ends."""

    async def receive(connection: StreamConnection) -> None:
        await connection.read_headers()
        await connection.read(lambda piece: FrameReader().feed(piece) and None)

    async def play() -> None:
        connection = StreamConnection(b"")
        connection.connection_made(NoTransport())
        receiving = asyncio.create_task(receive(connection))
        for piece in (data[: len(data) // 2], data[len(data) // 2 :]):
            connection.data_received(piece)
            await asyncio.sleep(0)
            await asyncio.sleep(0)
        connection.connection_lost(None)
        await receiving

    asyncio.run(play())


def read_refusal(data: bytes) -> None:
    rejection = _decode_rejection(410, data, None)
    assert rejection.status == 410
    assert rejection.code


VOTER = MemberModel(id=MEMBER.id, peer_url=MEMBER.peer_url, client_url=MEMBER.client_url)
REQUESTS: dict[str, BaseModel] = {
    "bootstrap": BootstrapRequest(request_id="r", cluster_id="ns/name", min_voters=3),
    "change": ConfigurationRequest(voters=[VOTER], learners=[VOTER], if_config="7.2"),
    "transfer": TransferRequest(target=MEMBER.id),
    "reset": ResetRequest(request_id="r", node_id=MEMBER.id),
    "notes": NotesRequest(pod_uid="p", volume_uid="v"),
}


def read_request(model: type[BaseModel]) -> Callable[[bytes], object]:
    """As the admin application does, which answers 400 to all of what `REFUSED` names."""
    return lambda data: model.model_validate(json.loads(data))


def certificate() -> bytes:
    with tempfile.TemporaryDirectory() as directory:
        files = DevCa(Path(directory), datetime.datetime.now(datetime.UTC)).issue("a", ["a", "::1"])
        return files.certificate.read_bytes()


CERTIFICATE = certificate()
REFUSED = (ValueError, RecursionError)  # no JSON, or not of the model; nested too deeply


PARSERS: dict[str, tuple[bytes, Callable[[bytes], object], tuple[type[Exception], ...]]] = {
    "frames": (encode_frame(b"x" * 50) + encode_frame(b"y"), lambda data: FrameReader().feed(data), (FrameError,)),
    **{
        f"message {name}": (encode_message(message), decode_message, (Undecodable,))
        for name, message in zip(EXAMPLE_IDS, EXAMPLES, strict=True)
    },
    "answer": (RESPONSE, read_response, (StreamBroken, FrameError)),
    "refusal": (REFUSAL, read_refusal, ()),
    "kind": (b"kind=control", _stream_kind, ()),
    "hello": (encode_handshake(HELLO), decode_handshake, (BadHandshake,)),
    "range": (b"bytes=0-99", lambda data: evaluate_range(1000, "d", None, data.decode("latin-1")), ()),
    "log": (wal_bytes(), read_wal, ()),
    "segment": (encode_segment_header(3, NONCE), lambda d: decode_segment_header(d, 3), (Corrupt, NewerFormat)),
    "snapshot": (encode_meta(META), decode_meta, (Corrupt, NewerFormat)),
    "identity": (encode_identity(Identity(name="a", node_id=MEMBER.id)), decode_identity, (Corrupt, NewerFormat)),
    "batch": (ENTRY.data, decode_batch, (msgspec.DecodeError, UnicodeDecodeError, RecursionError)),
    "configuration": (encode(PLACED.configuration), read_configuration, (RemoteError,)),
    "operation": (encode_delete(b"key", 3), decode_operation, (msgspec.DecodeError, RecursionError)),
    "query": (QUERY, read_query, (ApiError,)),
    "key": (b"/v1/kv/a%2Fb/c", read_key, (ApiError,)),
    "headers": (b'"123"', read_headers, (ApiError,)),
    "conditions": (CONDITIONS, read_conditions, (ApiError,)),
    "credentials": (b"web.secret", read_credentials, ()),
    "token": ("token\r\n".encode("utf-8-sig"), decode_token, (ValueError,)),
    "certificate": (CERTIFICATE, certificate_infos, (ValueError,)),
    "error": (REFUSAL.replace(b'"removed"}', b'"held","outcome":"not_applied","owner":"me"}'), read_error, ()),
    **{
        f"admin {name}": (request.model_dump_json().encode(), read_request(type(request)), REFUSED)
        for name, request in REQUESTS.items()
    },
}


@pytest.mark.long
@pytest.mark.parametrize("name", PARSERS)
@settings(max_examples=400, deadline=None)
@given(how=bends, noise=st.one_of(st.none(), st.binary(max_size=200)))
def test_parser_returns_or_raises_a_declared_error_within_bounded_memory(
    name: str, how: list[tuple[str, int, int]], noise: bytes | None
) -> None:
    """Rules 31 and 33: nothing that is sent crashes a member or makes it take memory without bound."""
    data, parse, declared = PARSERS[name]
    tracemalloc.start()
    try:
        parse(mutated(data, how) if noise is None else noise)
    except declared:
        pass
    finally:
        _, most = tracemalloc.get_traced_memory()
        tracemalloc.stop()
    assert most < MAX_BYTES


@pytest.mark.parametrize("name", PARSERS)
def test_fuzz_seed_inputs_are_valid(name: str) -> None:
    """Else the property above would hold of a parser that refuses everything."""
    data, parse, _ = PARSERS[name]
    if name != "headers":  # which reads one text as many things
        parse(data)


def test_every_query_parameter_is_fuzzed() -> None:
    """What the routes of keys know; those of the framework's routes are asked in api/test_queries.py."""
    known = frozenset().union(
        *(route.query_names for route in (*keys.ROUTES, *listing.ROUTES) if route.label != "DELETE /v1/kv")
    )
    assert set(QUERY_READERS) == set(request_values.parse_query(QUERY, known)) == known


NESTED = b"\x91" * 200_000 + b"\x90"  # deeper than any parser of any Python follows
NESTED_JSON = b"[" * 200_000 + b"]" * 200_000


def with_a_field_more(data: bytes) -> Iterator[bytes]:
    """As a newer member may write it (rule 34), but that the new field holds arrays within arrays."""
    if 0x90 <= data[0] < 0x9F:
        yield bytes([data[0] + 1]) + data[1:] + NESTED
    if data.startswith(b"{"):
        yield data[:-1] + b',"more":' + NESTED_JSON + b"}"


@pytest.mark.parametrize("name", PARSERS)
def test_deeply_nested_input_raises_only_declared_errors(name: str) -> None:
    """No chance bend comes upon it."""
    data, parse, declared = PARSERS[name]
    for nested in (NESTED, NESTED_JSON, *with_a_field_more(data)):
        with suppress(*declared):
            parse(nested)


def test_error_codes_from_a_peer_cannot_create_unbounded_counters() -> None:
    """Whoever listens at a peer's address answers what it likes: the counters by code must not grow by it (rule 33)."""
    codes = {_decode_rejection(410, b'{"code":"%d"}' % n, None).code for n in range(100)}
    assert len(codes) == 1


# --- streams of peers


class Owner:
    """Holds one link, and a stream for it that brings `data` and then ends."""

    def __init__(self, data: bytes) -> None:
        self.data = data
        self.client = self
        self.options, self.counters, self.rng = PeerOptions(), PeerCounters(), Random(1)
        self.delivered: list[PeerMessage] = []
        self.ended = asyncio.Event()

    @asynccontextmanager
    async def open_stream(
        self, address: DialAddress, path: str, handshake: Handshake, on_stage: object
    ) -> AsyncIterator[tuple[Owner, Handshake]]:
        yield self, msgspec.structs.replace(handshake, node_id=handshake.target_node_id)

    async def read(self, on_chunk: Callable[[bytes], None]) -> None:
        on_chunk(self.data)

    def handshake_for(self, peer: str, kind: HandshakeKind) -> Handshake:
        return msgspec.structs.replace(HELLO, target_node_id=peer, kind=kind)

    def addresses_of(self, peer: str) -> list[DialAddress]:
        return [DialAddress("http://a:1", "a", 1, "a:1", "a")]

    def deliver(self, message: PeerMessage) -> None:
        self.delivered.append(message)

    async def check_release(self, response: Handshake, address: DialAddress) -> None:
        pass

    def admit_response(self, response: Handshake) -> None:
        pass

    def received_handshake(self, handshake: Handshake) -> None:
        pass

    def stream_closed(self, peer: str, kind: StreamKind) -> None:
        self.ended.set()


async def receive_stream(data: bytes, peer: str, kind: StreamKind) -> tuple[PeerCounters, list[PeerMessage]]:
    owner = Owner(data)
    link = Link(owner, peer, kind)  # type: ignore[arg-type]
    link.start()
    await asyncio.wait_for(owner.ended.wait(), 60)
    await asyncio.gather(link.stop(), return_exceptions=True)
    return owner.counters, owner.delivered


def test_mutated_stream_is_delivered_or_counted_as_rejected() -> None:
    """A message that does not reach the core is counted by its reason, and so is a frame that ends the stream."""
    seen: Counter[str] = Counter()
    peer = EXAMPLES[0].sender

    @settings(max_examples=400, deadline=None)
    @given(message=st.sampled_from(EXAMPLES), kind=st.sampled_from(StreamKind), how=bends, inside=st.booleans())
    def streams(message: PeerMessage, kind: StreamKind, how: list[tuple[str, int, int]], inside: bool) -> None:
        payload = encode_message(message)
        data = encode_frame(mutated(payload, how)) if inside else mutated(encode_frame(payload), how)
        try:
            frames, broken = len(FrameReader().feed(data)), ""
        except FrameError as error:
            frames, broken = 0, error.code
        counters, delivered = asyncio.run(receive_stream(data, peer, kind))
        rejected = counters.rejected
        assert counters.frames_received == frames
        lost = sum(rejected[reason] for reason in ("undecodable", "misaddressed", "wrong_stream"))
        assert len(delivered) + lost == frames
        assert rejected.total() - lost == rejected[broken] == bool(broken)
        assert all((one.sender, KINDS[type(one)]) == (peer, kind) for one in delivered)
        seen.update(rejected)
        seen["delivered"] += len(delivered)

    streams()
    reasons = {"oversized", "damaged", "undecodable", "misaddressed", "wrong_stream", "delivered"}
    assert reasons == {what for what, times in seen.items() if times}, seen


# --- what the log holds


class Noted(Machine):
    note: Value[str] = Value("")

    @command
    def write(self, text: str, most: int = 1) -> str:
        self.note.set(text[:most])
        return text


USERS = TypedMachine(Noted)
ENTRIES = {
    EntryKind.COMMANDS: ENTRY.data,
    EntryKind.CONFIGURATION: encode(PLACED.configuration),
    EntryKind.VERSION: msgspec.msgpack.encode(1),
    EntryKind.NOOP: MEMBER.id.encode(),
    EntryKind.MACHINE: legacy_activation(USERS, 1),
}


def apply_entry(kind: int, data: bytes) -> bool:
    """Was it applied? Else it was found unknown, and the state is as it was."""
    with tempfile.TemporaryDirectory() as directory:
        driver = Driver(Path(directory) / "state.mdb", USERS if kind == EntryKind.MACHINE else KvMachine())
        try:
            driver.noop()
            before = driver.environment.applied, driver.environment.state_hash
            try:
                driver.apply([driver.entry(kind, data)])
            except UnknownEntry:
                assert (driver.environment.applied, driver.environment.state_hash) == before
                return False
            assert driver.environment.applied.index == 2
            return True
        finally:
            driver.close()


@pytest.mark.slow
@pytest.mark.parametrize("kind", EntryKind)
@settings(max_examples=60, deadline=None)
@given(how=bends)
def test_mutated_entry_is_applied_or_reported_as_unknown(kind: EntryKind, how: list[tuple[str, int, int]]) -> None:
    """Rule 34: what this member cannot read stops it before the entry, with nothing changed."""
    apply_entry(kind, mutated(ENTRIES[kind], how))


@pytest.mark.parametrize("kind", EntryKind)
def test_fuzz_seed_entries_are_valid(kind: EntryKind) -> None:
    assert apply_entry(kind, ENTRIES[kind])


@pytest.mark.parametrize(
    ("kind", "data"),
    [
        pytest.param(EntryKind.COMMANDS, NESTED, id="no batch"),
        pytest.param(EntryKind.VERSION, NESTED, id="no version"),
        *(pytest.param(EntryKind.COMMANDS, data, id="batch") for data in with_a_field_more(ENTRY.data)),
        *(
            pytest.param(EntryKind.CONFIGURATION, data, id="configuration")
            for data in with_a_field_more(encode(PLACED.configuration))
        ),
        *(
            pytest.param(EntryKind.COMMANDS, encode_batch(Batch(5, (Command(data),))), id="operation")
            for data in with_a_field_more(encode_delete(b"key", 3))
        ),
    ],
)
def test_an_entry_that_is_nested_too_deeply_is_applied_or_unknown(kind: EntryKind, data: bytes) -> None:
    apply_entry(kind, data)


@settings(max_examples=200, deadline=None)
@given(payload=st.binary(max_size=300), how=bends)
def test_key_value_store_handles_any_command_payload(payload: bytes, how: list[tuple[str, int, int]]) -> None:
    """A command that makes no sense is INVALID on every member, and changes nothing (machine.protocol)."""
    with tempfile.TemporaryDirectory() as directory:
        driver = Driver(Path(directory) / "state.mdb", KvMachine())
        driver.commands(payload, mutated(encode_put(b"k", b"v"), how), encode_put(b"after", b"all"))
        assert driver.environment.applied.index == len(driver.entries)


@settings(max_examples=200, deadline=None)
@given(payload=st.binary(max_size=300), how=bends)
def test_custom_state_machine_handles_any_command_payload(payload: bytes, how: list[tuple[str, int, int]]) -> None:
    """A member forwards what another has sent; what it means is found out when it is applied, on all of them."""
    written = legacy_call(Noted._commands["write"], ("text",), {"most": 2})
    with tempfile.TemporaryDirectory() as directory:
        driver = Driver(Path(directory) / "state.mdb", USERS)
        driver.apply([driver.entry(EntryKind.MACHINE, ENTRIES[EntryKind.MACHINE])])
        results = driver.commands(payload, mutated(written, how), written)
        assert results[-1].status == Status.OK
        driver.close()
