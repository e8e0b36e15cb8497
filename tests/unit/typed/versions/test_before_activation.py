"""Tests commands under a leader whose class is newer than the active version."""

import time
from dataclasses import dataclass, field, make_dataclass, replace
from uuid import UUID, uuid4

import msgspec
import pydantic
import pytest
from tests.support.stored_rows import stored_rows
from tests.unit.typed.support import Old, failing, notes, rows, running

from oarlock import Error, Index, MachineError, Rejected, Table, Value
from oarlock.testing import LocalMember
from oarlock.typed.versions import compatibility


@dataclass
class Origin:
    token: UUID = field(default_factory=uuid4)
    author: str = ""
    time_ns: int = 0


@dataclass
class New:
    text: str
    rank: int = 1
    id: UUID = field(default_factory=uuid4)
    origin: Origin = field(default_factory=Origin)


FIRST = running(1, Old)


@pytest.fixture
def member():
    with LocalMember(FIRST) as member:
        member.do(FIRST.put, 1, Old("a"))
        yield member


def test_a_rolled_back_field_can_return_with_a_different_type(member):
    wrong = make_dataclass("Note", [("text", str), ("tags", str, "")])
    corrected = make_dataclass("Note", [("text", str), ("tags", list[str], field(default_factory=list))])
    member.upgrade(notes(2, wrong), activate=False)
    member.do(FIRST.put, 1, wrong("b"))
    member.roll_back()
    assert rows(member) == {1: Old("b")}
    member.upgrade(notes(2, corrected))
    assert rows(member) == {1: corrected("b", [])}


def test_a_generated_field_does_not_stop_an_unchanged_command(member):
    def edit(self):
        self.notes[1].text += "!"
        return self.notes.setdefault(2, New("b"))

    member.upgrade(running(2, New, edit), activate=False)
    assert member.do(FIRST.run)["text"] == "b"
    assert list(map(msgspec.msgpack.decode, stored_rows(member).values())) == [{"text": "a!"}, {"text": "b"}]
    member.activate()
    assert rows(member)[1].id == rows(member)[1].id != rows(member)[2].id


def test_a_field_that_a_read_computes_does_not_stop_an_unchanged_command(member):
    @dataclass
    class Derived(Old):
        upper: str = ""

        def __post_init__(self):
            self.upper = self.text.upper()

    member.upgrade(notes(2, Derived), activate=False)
    member.do(FIRST.put, 1, Derived("b"))
    assert rows(member)[1].upper == "B"


@pytest.mark.parametrize(
    "body",
    [
        lambda self: setattr(self.notes[1], "rank", 2),
        lambda self: self.notes.update({2: New("b", 1, UUID(int=7))}),
        lambda self: setattr(self.notes[1], "id", self.context.uuid()),
        lambda self: setattr(self.notes[1].origin, "author", "ann"),
        lambda self: setattr(self.notes[1].origin, "time_ns", time.time_ns()),
        lambda self: self.notes[1].id,
        lambda self: setattr(self.notes[1], "text", str(self.notes[1].id)),
        lambda self: self.context.after(1, self.put, 1, New("b", id=UUID(int=7))),
        lambda self: self.added.update({1: 1}),
        lambda self: self.total.set(1),
    ],
)
def test_a_command_that_depends_on_something_new_waits_for_the_activation(member, body):
    before, annotations = stored_rows(member), {"added": Table[int, int], "total": Value[int]}
    member.upgrade(running(2, New, body, __annotations__=annotations, total=Value(0)), activate=False)
    with pytest.raises(Error, match="not active yet") as refused:
        member.do(FIRST.run)
    assert refused.value.retryable
    assert stored_rows(member) == before
    member.activate()
    member.do(FIRST.run)


class Model(pydantic.BaseModel):
    text: str
    id: UUID = pydantic.Field(default_factory=uuid4)


@pytest.mark.parametrize("note", [New, Model])
def test_a_request_is_accepted_unless_it_provides_a_new_generated_field(member, note):
    member.upgrade(second := notes(2, note), activate=False)
    call, request = second._commands["put"], {"key": 1, "value": {"text": "b"}}
    encoded = member._active_version().encode_call(call, call.signature.from_json(msgspec.json.encode(request)))
    assert msgspec.msgpack.decode(encoded) == request
    with pytest.raises(Error, match="has a value for the field id"):
        member.do(FIRST.put, 1, note(text="b", id=uuid4()))


class Packed(msgspec.Struct):
    text: str
    id: UUID = msgspec.field(default_factory=uuid4)


@pytest.mark.parametrize(
    ("note", "body"),
    [
        *[(note, lambda self: setattr(self.notes[1], "id", uuid4())) for note in (New, Model, Packed)],
        (New, lambda self: setattr(self.notes[1].origin, "token", uuid4())),
        (New, lambda self: setattr(self.notes.setdefault(2, New("b")), "id", uuid4())),
        (New, lambda self: self.notes.update({2: New("b", 1, uuid4())})),
        (New, lambda self: self.context.after(1, self.put, 1, New("b", id=uuid4()))),
        (Model, lambda self: self.notes.update({2: Model(text="b", id=uuid4())})),
        (Model, lambda self: self.notes.update({1: self.notes[1].model_copy(update={"id": uuid4()})})),
    ],
)
def test_a_random_value_for_a_new_generated_field_waits_for_the_activation(member, note, body):
    member.upgrade(running(2, note, body), activate=False)
    with pytest.raises(Error, match="not active yet"):
        member.do(FIRST.run)


@pytest.mark.parametrize(
    ("note", "make"),
    [
        (New, lambda self: replace(self.notes[1], text="b")),
        (New, lambda self: replace(New("a"), text="b")),
        (New, lambda self: New("b", id=uuid4()) if self.context.version > 1 else New("b")),
        (Model, lambda self: Model(**self.notes[1].model_dump() | {"text": "b"})),
        (Model, lambda self: Model(**Model.model_validate({"text": "b"}).model_dump())),
        (Model, lambda self: Model.model_validate({"text": "a"}).model_copy(update={"text": "b"})),
        (Packed, lambda self: Packed("b")),
    ],
)
def test_copying_a_generated_value_is_not_an_assignment(member, note, make):
    member.upgrade(running(2, note, lambda self: self.notes.update({1: make(self)})), activate=False)
    member.do(FIRST.run)
    assert rows(member)[1].text == "b"


def test_a_constant_for_a_generated_field_of_a_new_struct_waits_for_the_activation(member):
    member.upgrade(running(2, Packed, lambda self: self.notes.update({2: Packed("b", UUID(int=7))})), activate=False)
    with pytest.raises(Error, match="not active yet"):
        member.do(FIRST.run)


def emails(number, function):
    return notes(number, str, by_email=Index("notes", function, unique=True))


def test_only_the_active_function_writes_index_entries():
    with LocalMember(first := emails(1, lambda email: email)) as member:
        member.do(first.put, 1, "ann")
        member.upgrade(emails(2, lambda email: email.lower()), activate=False)
        assert member.restricted_tables == ("notes",)
        with pytest.raises(Error, match="by_email is new or has changed"):
            member.do(first.put, 2, "Max")
        member.upgrade(emails(2, lambda address: address), activate=False)
        member.do(first.put, 2, "Max")
        member.roll_back()
        with pytest.raises(Rejected, match="unique index"):
            member.do(first.put, 3, "Max")


def test_a_leader_with_the_active_version_records_a_missing_or_different_digest(monkeypatch):
    with monkeypatch.context() as patch:
        patch.setattr(compatibility, "function_digests", lambda cls: {})  # Release 0.3.0 wrote such a schema.
        member = LocalMember(first := emails(1, str.lower))
        member.do(first.put, 1, "Ann")
    with member:
        before = stored_rows(member), member._environment.revision
        member.upgrade(emails(2, str.lower), activate=False)
        assert member.restricted_tables == ("notes",)
        with member.read() as state:
            assert state.by_email["ann"] == "Ann"
        for function in (str.lower, lambda email: email.lower()):
            member.upgrade(emails(1, function))
            assert not member._active_version().converts
            member.upgrade(emails(2, function), activate=False)
            assert member.restricted_tables == ()
        assert (stored_rows(member), member._environment.revision) == before


def test_a_local_member_can_roll_back_after_a_failed_activation_but_not_after_a_successful_one(member):
    member.upgrade(running(2, Old, lambda self: self.context.version, migrate=failing), activate=False)
    for _ in range(2):
        with pytest.raises(MachineError, match="a mistake"):
            member.activate()
        assert member.do(FIRST.run) == 1
    member.roll_back()
    assert member.do(FIRST.run) is None
    member.upgrade(running(2, Old))
    with pytest.raises(RuntimeError, match="version 2 of Notes is active"):
        member.roll_back()
