"""Rule 30: an idempotency record belongs to its caller, and a retry finds it whatever has changed in between."""

import pytest
from tests.support.state_machine_driver import Driver, apply

from oarlock.base.token_names import caller_of
from oarlock.kv import KvMachine, encode_put
from oarlock.machine import Command, Environment, Status, idempotency
from oarlock.machine.auth.tokens import IssueToken, RevokeToken, SwitchAuth, digest_of, encode_change
from oarlock.machine.command import ANYBODY, MEMBER
from oarlock.machine.permissions import Permissions


class Store(Driver):
    def change(self, change):
        assert self.command(Command(encode_change(change), by=MEMBER, of_access=True)).status <= Status.CREATED

    def issue(self, name, secret=b"secret"):
        self.change(IssueToken(name, digest_of(secret), Permissions(write=(b"",)), replace=True))
        return self.environment.access.tokens[name].number

    def put(self, by, key="job", fingerprint=b"f" * 16):
        return self.command(Command(encode_put(b"k", b"v"), key, fingerprint, by))


@pytest.fixture
def old(tmp_path):
    store = Store(tmp_path / "state.mdb", KvMachine())
    store.version(5)
    yield store
    replayed = Environment.open(tmp_path / "replayed.mdb", KvMachine())
    apply(replayed, store.entries)
    assert replayed.state_hash == store.environment.state_hash
    replayed.close()
    store.close()


@pytest.fixture
def store(old):
    old.version(6)
    old.change(SwitchAuth(True))
    return old


def test_callers_have_separate_keys(store):
    callers = [store.issue("alice"), store.issue("bob"), store.issue("alice_2"), MEMBER]
    first = [store.put(by) for by in callers]
    assert [result.revision for result in first] == [1, 2, 3, 4]
    assert [store.put(by) for by in callers] == first


def test_a_different_request_is_rejected_only_for_the_same_caller(store):
    alice, bob = store.issue("alice"), store.issue("bob")
    store.put(alice)
    assert store.put(alice, fingerprint=b"g" * 16).status == Status.KEY_REUSED
    assert store.put(bob, fingerprint=b"g" * 16).revision == 2


@pytest.mark.parametrize(("before", "after"), [("web", "web"), ("web", "web__2"), ("web__2", "web"), ("a__1", "a__20")])
def test_retry_with_a_rotated_token_applies_once(store, before, after):
    first = store.put(store.issue(before))
    store.change(RevokeToken(before))
    assert store.put(store.issue(after, b"new secret")) == first
    assert store.environment.revision == 1


def test_version_5_replays_with_its_smaller_table():
    assert [idempotency.max_records(version) for version in (1, 5, 6)] == [1 << 20, 1 << 20, 1 << 22]


def test_version_5_replays_with_shared_keys(old):
    old.change(SwitchAuth(True))
    assert old.put(old.issue("alice")) == old.put(old.issue("bob"))


def test_retry_across_the_activation_applies_once(old):
    old.change(SwitchAuth(True))
    alice, bob = old.issue("alice"), old.issue("bob")
    first = old.put(alice)
    old.version(6)
    assert old.put(alice) == first
    old.time_ms += idempotency.LIFETIME_MS
    assert [old.put(by).revision for by in (bob, alice, bob)] == [2, 3, 2]


@pytest.mark.parametrize("was_opted_out", [False, True])
def test_retry_across_the_enabling_of_authentication_applies_once(old, was_opted_out):
    old.version(6)
    if was_opted_out:
        old.change(SwitchAuth(False))
    first = old.put(ANYBODY)
    old.change(SwitchAuth(True))
    assert old.put(old.issue("alice")) == first
    assert old.environment.revision == 1


def test_retry_across_the_disabling_of_authentication_applies_once(store):
    alice, bob = store.issue("alice"), store.issue("bob")
    of_alice, of_bob = store.put(alice), store.put(bob, fingerprint=b"g" * 16)
    store.put(alice, key="job2")
    store.change(SwitchAuth(False))
    assert (store.put(ANYBODY), store.put(ANYBODY, fingerprint=b"g" * 16)) == (of_alice, of_bob)
    assert store.put(ANYBODY, key="jo").revision == 4
    store.time_ms += idempotency.LIFETIME_MS
    assert store.put(ANYBODY).revision == 5


def test_owned_records_expire_and_are_removed(store):
    longest, alice = "k" * idempotency.MAX_KEY_BYTES, store.issue("a" * 128)
    assert store.put(alice, longest) == store.put(alice, longest)
    store.time_ms += idempotency.LIFETIME_MS
    assert store.put(alice, longest).revision == 2
    assert store.environment.idempotency_records == 1
    store.time_ms += idempotency.LIFETIME_MS
    store.noop()
    assert store.environment.idempotency_records == 0


@pytest.mark.parametrize("name", ["web_2", "web-2", "web2", "web__", "web__next", "web__2a", "a__1.b", "__2"])
def test_other_names_are_callers_of_their_own(name):
    assert caller_of(name) == name
