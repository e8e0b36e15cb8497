"""Applies committed log entries to the state machine.

Entries are applied in groups, called jobs (see `ApplyJob`). Each job uses one write transaction, and runs in short time
slices so that the event loop stays responsive (safety rule 24, non-blocking apply).

Invariants:
* An entry is applied completely or not at all, and the applied index advances in the same transaction.
* Until a job commits, readers see none of its changes, and the in-memory state of the `Environment` does not change.
* The resulting state does not depend on how entries are grouped into jobs, or on how jobs are divided into slices
  (safety rule 27, follower apply batching).
"""

import weakref
from collections.abc import Callable, Generator, Mapping, Sequence
from typing import NamedTuple

import lmdb
import msgspec

from oarlock.cluster.versions import (
    AUTH_SINCE,
    PAGED_RECORDS_SINCE,
    RELEASE_RESERVE_SINCE,
    USERS_SINCE,
    WRITE_TIME_SINCE,
)
from oarlock.machine import applied_metadata, state_records
from oarlock.machine.auth.tokens import AuthSession, AuthState
from oarlock.machine.auth.user_commands import decode_user_command
from oarlock.machine.auth.users import apply_user_command
from oarlock.machine.change_records import BY_CLUSTER, BY_TOKEN, anonymous_record
from oarlock.machine.command import MEMBER, Command, Result, Status, decode_batch
from oarlock.machine.errors import CannotApply, UnknownEntry, convert_space_errors
from oarlock.machine.idempotency import (
    MAX_BODY_BYTES,
    NO_OWNER,
    SWEEP_AFTER_COMMAND,
    SWEEP_AFTER_ENTRY,
    IdempotencyTable,
    owner_of,
)
from oarlock.machine.interface import ApplyContext, StateMachine, StateSummary, Tree, Trees
from oarlock.machine.records import PAGES, activate_checksums
from oarlock.machine.shared_transaction import SharedTransaction, abort_if_alive
from oarlock.machine.tree_handles import with_own_trees
from oarlock.raft.types import Configuration, Entry, EntryKind, PlacedConfiguration

TRANSIENT = (Status.UNKNOWN_COMMAND, Status.NO_VERSION, Status.CONFLICT)
"""The statuses that report a transient failure of a custom state machine's command. They are never stored in an
idempotency record, so a retry with the same idempotency key can succeed."""

_configuration_decoder = msgspec.msgpack.Decoder(Configuration)
_version_decoder = msgspec.msgpack.Decoder(int)


class SliceExceeded(Exception):
    """A job in the shared transaction needed a second slice, and was aborted. A retry gets its own transaction."""


class OwnTrees(NamedTuple):
    """The trees (LMDB databases) that Oarlock itself maintains, as opposed to the state machine's trees."""

    state: Tree
    records: Tree
    expiry: Tree


class AppliedState(NamedTuple):
    """The state that a job has committed, from which the next job starts."""

    position: applied_metadata.StatePosition
    placed: PlacedConfiguration
    head: StateSummary
    origin: applied_metadata.ClassOrigin
    access: AuthState
    legacy_calls_end: int


class ApplyJob:
    """Applies a sequence of log entries in one write transaction.

    Call `run` until it returns True, and then call `commit`. Between calls to `run`, the event loop may run and read
    the state, but nothing else may write to it.

    A job ends early in two cases. It stops before an entry that this member cannot apply, and the next job then raises
    UnknownEntry. It also stops before an entry that activates a new version of a custom state machine, because the
    member must record the state hash at exactly that point (see `ClassOrigin`).

    The callback `on_end` is called once, with the committed state, or with None if the job was aborted.

    If `shared` is given and the job finishes in its first slice, `commit` leaves the LMDB transaction open and passes
    it to `shared` (safety rule 49, shared transactions).
    """

    def __init__(
        self,
        machine: StateMachine,
        txn: lmdb.Transaction[bytes],
        own: OwnTrees,
        named: Mapping[str, Tree],
        before: AppliedState,
        entries: Sequence[Entry],
        on_end: Callable[[AppliedState | None], None],
        shared: SharedTransaction | None = None,
    ) -> None:
        position = before.position
        self._shared = shared
        self._commands = self._bytes = 0
        self._seconds = 0.0
        for expected, entry in enumerate(entries, position.index + 1):
            if entry.index != expected:
                raise ValueError(f"entry {expected} is next to be applied, but the job was given entry {entry.index}")
        if not entries:
            raise ValueError("an apply job needs at least one entry")
        self._machine = machine
        self._txn = txn
        self._own = own
        self._before = before
        self._entries = entries
        self._on_end = on_end
        self._trees = Trees(txn, named)
        self._session = machine.begin(self._trees)
        self._keeps_large_results = machine.kept_result_bytes > MAX_BODY_BYTES
        self._records = IdempotencyTable(
            trees=with_own_trees(self._trees),
            count=position.records,
            digest=position.records_digest,
            body_bytes=machine.kept_result_bytes,
            kept_bytes=applied_metadata.read_result_bytes(txn, own.state) if self._keeps_large_results else 0,
        )
        self._access = AuthSession(txn, own.state, before.access)
        self._position = position
        self._written_ms = 0
        self._activation_index = 0  # the index of this job's entry that activates execution on the leader
        self._placed = before.placed
        self._results: list[list[Result]] = []
        self._unknown_entry: UnknownEntry | None = None
        self._work = self._apply_entries()
        self._state = "running"

    def run(self, budget_seconds: float, clock: Callable[[], float]) -> bool:
        """Applies at least one command. Returns True if the job is done, or False if the time budget is used up.

        Raises UnknownEntry if this member cannot apply the first entry, and StateOutOfSpace if the disk is full. In
        both cases the job is aborted, and the state is unchanged. The same is true of SliceExceeded.
        """
        if self._state != "running":
            raise RuntimeError(f"cannot run an apply job that is {self._state}")
        started_at = now = clock()
        # A pause of the process must not cause a replay, so a job that has joined others gets its time in two halves.
        spare_seconds = budget_seconds / 2 if self._shared is not None and self._shared.entries else 0.0
        deadline = started_at + budget_seconds - spare_seconds
        try:
            with convert_space_errors:
                for _ in self._work:
                    if (now := clock()) >= deadline:
                        if spare_seconds:
                            deadline, spare_seconds = now + spare_seconds, 0.0
                            continue
                        if self._shared is not None and self._shared.entries:
                            raise SliceExceeded  # Readers need the earlier jobs of this transaction, without this job.
                        self._shared = None
                        return False
            if self._unknown_entry is not None and not self._results:
                raise self._unknown_entry
        except BaseException:
            self.abort()
            raise
        self._state, self._seconds = "done", now - started_at
        return True

    @property
    def results(self) -> list[list[Result]]:
        """What `commit` would return. No client may see these results before the commit."""
        return self._results

    @property
    def changes(self) -> int:
        """See `Session.changes`."""
        return self._session.changes

    def finish(self) -> AppliedState:
        """Writes the job's metadata, as the first part of `commit`. After any other call, the job must be aborted."""
        with convert_space_errors:
            self._session.finish()
            applied_metadata.write_position(self._txn, self._own.state, self._position)
            if self._written_ms > 0 and self._position.cluster_version >= WRITE_TIME_SINCE:
                applied_metadata.write_last_write_ms(self._txn, self._own.state, self._written_ms)
            if self._keeps_large_results:
                applied_metadata.write_result_bytes(self._txn, self._own.state, self._records.kept_bytes)
            if self._placed is not self._before.placed:
                applied_metadata.write_configuration(self._txn, self._own.state, self._placed)
            head, origin = self._machine.head(self._trees), self._before.origin
            if head.class_version != self._before.head.class_version:
                before = applied_metadata.state_hash(self._before.position, b"", self._before.head)
                origin = applied_metadata.ClassOrigin(head.class_version, before)
                applied_metadata.write_origin(self._txn, self._own.state, origin)
            legacy_calls_end = self._before.legacy_calls_end
            if self._activation_index and head.class_version:
                legacy_calls_end = self._activation_index
                applied_metadata.write_legacy_calls_end(self._txn, self._own.state, legacy_calls_end)
        return AppliedState(self._position, self._placed, head, origin, self._access.state, legacy_calls_end)

    def commit(self) -> list[list[Result]]:
        """Commits the job atomically, and returns one list of results for each applied entry, in order.

        The list for a COMMANDS entry has one Result per command, and the list for any other entry is empty. If the job
        stopped early, there are fewer lists than entries.

        Raises StateOutOfSpace, in which case nothing is applied and a new job can retry later.
        """
        if self._state != "done":
            raise RuntimeError(f"cannot commit an apply job that is {self._state}")
        try:
            applied_state = self.finish()
            with convert_space_errors:
                if self._shared is None:
                    self._txn.commit()
                else:
                    applied = self._entries[: self._position.index - self._before.position.index]
                    self._shared.keep(self._txn, applied, self._commands, self._bytes, self._seconds)
        except BaseException:
            self.abort()
            raise
        self._state = "committed"
        self._on_end(applied_state)
        return self._results

    def abort(self) -> None:
        """Discards all changes that the job has made."""
        if self._state in ("running", "done"):
            self._state = "aborted"
            self._work.close()
            remaining = weakref.ref(self._txn)
            del self._txn, self._trees, self._session, self._records, self._access
            abort_if_alive(remaining)
            self._on_end(None)

    def _apply_entries(self) -> Generator[None]:
        """Yields after each command, after each entry, and within long commands. `run` can pause only at a yield."""
        for entry in self._entries:
            version, placed = self._position.cluster_version, self._placed
            time_ms = max(entry.time_ms, self._position.time_ms)
            results: list[Result] = []
            try:
                if entry.kind == EntryKind.COMMANDS:
                    batch = decode_batch(entry.data)
                    record = anonymous_record(batch.wall_ms)
                    unrestricted = ApplyContext(entry.index, entry.term, time_ms, batch.wall_ms, version, None, record)
                    self._written_ms = batch.wall_ms
                    self._bytes += len(entry.data)
                    token_contexts: dict[int, ApplyContext | None] = {}  # by token number
                    for command in batch.commands:
                        context, result, owner = unrestricted, None, NO_OWNER
                        if self._access.state.on:
                            if command.by not in token_contexts:
                                token_contexts[command.by] = self._context_for_token(command.by, unrestricted)
                            token_context = token_contexts[command.by]
                            if token_context is None:
                                # An invalid token is rejected even if an idempotency record exists for the command.
                                result = self._reject_token(command.by)
                            else:
                                context = token_context
                        if result is None and command.key:
                            owner = owner_of(command.by, self._access.state, version)
                            result = self._stored_result(command, owner, context)
                        if result is None:
                            if not command.of_access:
                                outcome = self._session.apply(command.payload, context)
                            else:
                                token_contexts.clear()
                                outcome = self._change_access(command, unrestricted)
                            result = outcome if isinstance(outcome, Result) else (yield from outcome)
                            if command.key:
                                self._store_result(command, owner, result, context)
                        results.append(result)
                        self._commands += 1
                        yield
                elif entry.kind == EntryKind.CONFIGURATION:
                    placed = PlacedConfiguration(entry.index, entry.term, _configuration_decoder.decode(entry.data))
                elif entry.kind == EntryKind.VERSION:
                    version = _version_decoder.decode(entry.data)
                    if version > self._machine.version:
                        self._unknown_entry = UnknownEntry(entry, f"it raises the cluster version to {version}")
                        return
                    if self._position.cluster_version < self._machine.executes_since <= version:
                        self._activation_index = entry.index
                    if self._position.cluster_version < PAGED_RECORDS_SINCE <= version:
                        self._activate_checksums()
                elif entry.kind == EntryKind.MACHINE:
                    if self._results:
                        return
                    context = ApplyContext(entry.index, entry.term, time_ms, 0, version)
                    yield from self._session.upgrade(entry.data, context)
                elif entry.kind != EntryKind.NOOP:
                    self._unknown_entry = UnknownEntry(entry, f"it has the unknown kind {entry.kind}")
                    return
            except (msgspec.DecodeError, UnicodeDecodeError, RecursionError) as error:
                self._unknown_entry = UnknownEntry(entry, f"its data cannot be decoded ({error})")
                return
            except CannotApply as error:
                self._unknown_entry = UnknownEntry(entry, str(error))
                return
            records = self._records
            records.sweep(time_ms, SWEEP_AFTER_ENTRY)
            self._results.append(results)
            self._placed = placed
            self._position = applied_metadata.StatePosition(
                entry.index, entry.term, time_ms, version, records.count, records.digest_bytes
            )
            yield

    def _activate_checksums(self) -> None:
        if PAGES in self._trees.named and not state_records.has_checksums(self._txn, self._own.state):
            activate_checksums(with_own_trees(self._trees))
            state_records.activate_checksums(self._txn, self._own.state)

    def _context_for_token(self, by: int, unrestricted: ApplyContext) -> ApplyContext | None:
        """Returns a copy of the context `unrestricted` with the permissions and the name of token number `by`.

        Returns None if that token is not valid.
        """
        access = self._access.state
        if access.rejects(by, unrestricted.wall_ms):
            return None
        caller = BY_CLUSTER if by == MEMBER else BY_TOKEN + access.numbers[by].name.encode()
        return msgspec.structs.replace(
            unrestricted, permissions=access.permissions_of(by), change_record=unrestricted.change_record + caller
        )

    def _reject_token(self, by: int) -> Result:
        return Result(int(self._access.state.rejection(by)), 0)

    def _change_access(self, command: Command, context: ApplyContext) -> Result | Generator[None, None, Result]:
        if context.cluster_version < AUTH_SINCE:
            return Result(Status.INVALID, 0)
        if context.cluster_version >= USERS_SINCE and (change := decode_user_command(command.payload)) is not None:
            return apply_user_command(self._access, change, command.by, context)
        return self._access.apply(command, context)

    def _stored_result(self, command: Command, owner: bytes, context: ApplyContext) -> Result | None:
        """Returns None if the command's idempotency key is new. Otherwise returns the stored result or a rejection.

        See safety rule 30 (idempotency records).
        """
        result = self._records.lookup(command, owner, context.time_ms, context.wall_ms, context.cluster_version)
        if result is not None and result.status == Status.KEYS_FULL and self._may_use_reserve(command, context):
            return None
        return result

    def _may_use_reserve(self, command: Command, context: ApplyContext) -> bool:
        is_active = context.cluster_version >= RELEASE_RESERVE_SINCE
        return is_active and not command.of_access and self._session.is_release(command.payload)

    def _store_result(self, command: Command, owner: bytes, result: Result, context: ApplyContext) -> None:
        if result.status not in TRANSIENT and self._records.has_space_for(result, context.cluster_version):
            self._records.store(command, owner, result, context.time_ms, context.cluster_version)
            self._records.sweep(context.time_ms, SWEEP_AFTER_COMMAND)
