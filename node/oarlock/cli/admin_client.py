"""The admin contract from the caller's side: find the leader, ask it, change who takes part.

A change of membership is a compare-and-set on the configuration's id. A precondition that fails is read anew and tried
again, because nothing was appended; an unknown outcome is resolved by reading the configuration.
"""

from __future__ import annotations

import time
from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import Any, TypeVar

import httpx
from pydantic import BaseModel, ValidationError

from oarlock.cli.http import (
    Mistake,
    check_port,
    error_of,
    make_client,
    no_answer,
    no_member,
    problem_of,
    split_endpoints,
    unreachable,
)
from oarlock.cli.output import UNKNOWN, CommandError, say
from oarlock.cli.process.token_reload import read_token
from oarlock.scopes import may_follow
from oarlock.wire.admin import ConfigurationModel, MemberModel, Role, State, StatusResponse

Answer = TypeVar("Answer", bound=BaseModel)

POLL_SECONDS = 0.3
SILENT_SECONDS = 2.0  # an election takes about as long; then the command says what it waits for
STATUS_SECONDS = 5.0  # a member answers it from memory
SEARCH_SECONDS = 1.0  # The first timeout for a member while the leader is searched. It grows with each miss.
MOST_SECONDS = 365 * 24 * 3600.0  # Sockets reject an infinite timeout.
MOST_CHANGE_SECONDS = 600.0  # The largest `timeout_seconds` that a member accepts.

OUTSIDE = (State.IDLE, State.REMOVED, State.STALE, State.CORRUPT, State.OUTDATED, State.FROZEN, State.COPIED)
"""States without a leader, however long one waits."""

Edit = Callable[[ConfigurationModel], tuple[list[MemberModel], list[MemberModel]] | None]
"""From the present configuration to the desired (voters, learners), or None if there is nothing to do."""


class Admin:
    """The peer ports of a cluster. `deadline` is on the monotonic clock: every wait ends there.

    `token_file` is where the client's token comes from, for the error of a member that refuses it. `meanwhile` is
    called in each pause, `tell` with what it waits for.
    """

    def __init__(
        self,
        urls: Sequence[str],
        client: httpx.Client,
        timeout_seconds: float,
        token_file: Path | None = None,
        meanwhile: Callable[[], None] = lambda: None,
        tell: Callable[[str], None] = say,
    ) -> None:
        self.urls = list(urls)
        self.client = client
        self.seconds = min(timeout_seconds, MOST_SECONDS)
        self.deadline = time.monotonic() + self.seconds
        self.token_file = token_file
        self._meanwhile, self._tell = meanwhile, tell
        self._misses: Counter[str] = Counter()  # By URL: status requests in a row that got no response.

    @classmethod
    def connect(cls, urls: Sequence[str], token_file: Path, timeout_seconds: float) -> Admin:
        """Raises CommandError for a URL or a token file that is none."""
        return cls(split_endpoints(urls), make_client(read_token(token_file)), timeout_seconds, token_file)

    # -- reading ----------------------------------------------------------------------------------------------------

    def status(self, url: str, seconds: float = STATUS_SECONDS) -> StatusResponse:
        """Raises CommandError if the member does not answer, Mistake if it is none, or refuses the token."""
        self._misses[url] += 1
        try:
            response = self.client.get(f"{url}/admin/status", timeout=min(seconds, self.seconds))
        except (httpx.ConnectError, httpx.ConnectTimeout) as e:
            raise unreachable(url, e) from None
        except httpx.HTTPError as e:
            raise no_answer(url, e) from None
        self.check(url, response)
        del self._misses[url]
        if response.status_code != 200:
            raise error_of(response, write=False, at=url)
        try:
            return StatusResponse.model_validate_json(response.content)
        except ValidationError:
            raise no_member(url, response, write=False) from None

    def try_status(self, url: str, seconds: float = STATUS_SECONDS) -> StatusResponse | None:
        try:
            return self.status(url, seconds)
        except CommandError:
            return None

    def leader(self) -> tuple[str, StatusResponse]:
        """(peer URL, status) of the leader. Waits for an election until the deadline, but not for what no waiting
        mends: Mistakes, and members that are in no cluster. Raises CommandError."""
        began, told = time.monotonic(), False
        while True:
            errors: list[CommandError] = []
            silent = electing = False  # members that may be starting, and members that will know a leader
            for url in self._known():
                try:
                    status = self.status(url, self._patience(url))
                except CommandError as e:
                    errors.append(e)
                    silent = silent or not isinstance(e, Mistake)
                    continue
                if status.role is Role.LEADER:
                    return url, status
                named = _peer_url(status, status.leader)
                if named is not None and named != url:
                    led = self.try_status(named, self._patience(named))
                    if led is not None and led.role is Role.LEADER:
                        return named, led
                electing = electing or status.state not in OUTSIDE
                errors.append(_leaderless(url, status))
            mistakes = [e for e in errors if isinstance(e, Mistake)]
            if not electing and (mistakes or not silent):
                raise (mistakes or errors)[0]
            if time.monotonic() - began > SILENT_SECONDS and not told:
                self._tell(f"waiting for a leader: {'; '.join(map(str, errors))}")
                told = True
            if not self.pause():
                raise errors[-1]

    def configuration(self) -> ConfigurationModel:
        """As the leader has it."""
        _, status = self.leader()
        assert status.configuration is not None, "a leader has a configuration"
        return status.configuration

    def _known(self) -> list[str]:
        """Returns each URL once. Members that did not respond the last time come last."""
        return sorted(dict.fromkeys(self.urls), key=lambda url: self._misses[url] > 0)

    def _patience(self, url: str) -> float:
        """Returns the timeout for one member, which leaves most of the command's time for the others."""
        if self._known() == [url]:
            return STATUS_SECONDS
        return min(SEARCH_SECONDS * (1 + self._misses[url]), STATUS_SECONDS, self.seconds / 3)

    def check(self, url: str, response: httpx.Response, *, write: bool = False) -> None:
        """Raises Mistake for a refused token, and for what is no peer port."""
        if response.status_code == 401 and problem_of(response)["code"] == "unauthorized":
            where = f" in {self.token_file}" if self.token_file is not None else ""
            text = f"{url} refuses the token{where}: it takes the one that its member was started with"
            raise Mistake(text, reason="unauthorized")
        check_port(url, response, admin=True, write=write)

    # -- changing ---------------------------------------------------------------------------------------------------

    def change(self, edit: Edit, *, wait_on: Sequence[str] = ()) -> bool:
        """Applies `edit` to the present configuration by compare-and-set; False if there was nothing to do.

        Refusals that may pass (no leader, precondition, and the codes in `wait_on`) are tried again until the deadline.
        """
        while True:
            url, status = self.leader()
            configuration = status.configuration
            if configuration is None:
                raise CommandError(f"{url} leads without a configuration: this should not be")
            voting = [m.peer_url for m in configuration.voters if may_follow(status.peer_url, m.peer_url)]
            self.urls = list(dict.fromkeys([url, *voting, *self.urls]))
            desired = edit(configuration)
            if desired is None:
                return False
            voters, learners = desired
            body = {
                "voters": [m.model_dump() for m in voters],
                "learners": [m.model_dump() for m in learners],
                "if_config": configuration.id,
            }
            left = min(max(1.0, self.deadline - time.monotonic()), MOST_CHANGE_SECONDS)
            try:
                response = self.client.put(
                    f"{url}/admin/configuration?timeout_seconds={left:.0f}", json=body, timeout=left + 2.0
                )
            except (httpx.ConnectError, httpx.ConnectTimeout) as e:  # it never left
                if not self.pause():
                    raise unreachable(url, e, write=True) from None
                continue
            except httpx.HTTPError as e:
                text = f"{no_answer(url, e)}. It may still happen: see `oarlock member list`"
                raise CommandError(text, UNKNOWN, reason="no_answer") from None
            self.check(url, response, write=True)
            if response.status_code == 200:
                return True
            problem = problem_of(response)
            passing = {"not_leader", "no_leader", "precondition_failed", "overloaded", "not_ready", *wait_on}
            if problem["code"] not in passing or problem.get("outcome") != "not_applied" or not self.pause():
                raise error_of(response, write=True, at=url)

    def post(self, url: str, path: str, body: dict[str, Any], answer: type[Answer], *, what: str) -> Answer:
        """One call that changes something, sent once. Raises CommandError with the outcome."""
        left = max(1.0, self.deadline - time.monotonic())
        try:
            response = self.client.post(url + path, json=body, timeout=left)
        except (httpx.ConnectError, httpx.ConnectTimeout) as e:
            raise unreachable(url, e, write=True) from None
        except httpx.HTTPError as e:
            raise CommandError(f"{what}: {no_answer(url, e, write=True)}", UNKNOWN, reason="no_answer") from None
        self.check(url, response, write=True)
        if response.status_code != 200:
            raise error_of(response, write=True, at=url)
        try:
            return answer.model_validate_json(response.content)
        except ValidationError:
            raise no_member(url, response, write=True) from None

    def wait_until(self, true: Callable[[ConfigurationModel], bool], what: str) -> None:
        """Looks at the leader's configuration until `true`. Raises CommandError at the deadline."""
        while True:
            _, status = self.leader()
            if status.configuration is not None and status.configuration.committed and true(status.configuration):
                return
            if not self.pause():
                raise CommandError(f"{what} is not done yet; it goes on without this command", UNKNOWN)

    def pause(self) -> bool:
        """False at the deadline."""
        left = self.deadline - time.monotonic()
        if left <= 0:
            return False
        self._meanwhile()
        time.sleep(min(POLL_SECONDS, left))
        return True


@contextmanager
def after(change: str) -> Iterator[None]:
    """What fails here comes after a change that is done: the exit code must not say that nothing was changed."""
    try:
        yield
    except CommandError as e:
        raise CommandError(f"{e}. Before that, {change}", UNKNOWN, reason=e.reason, problem=e.problem) from None


def member_of(status: StatusResponse, *, promote: bool) -> MemberModel:
    """What to write into a configuration for the member that answered `status`. Raises CommandError for a copy."""
    if status.copied_from is not None:
        why = f"{status.node_id} at {status.peer_url} cannot join a cluster, because its data is a copy from"
        raise CommandError(
            f"{why} {status.copied_from}: detach it, or start it with an empty directory", reason="copied"
        )
    return MemberModel(id=status.node_id, peer_url=status.peer_url, client_url=status.client_url, promote=promote)


def _leaderless(url: str, status: StatusResponse) -> CommandError:
    if status.state is State.IDLE:
        text = (
            f"{url} is Idle, in no cluster yet: `oarlock cluster bootstrap` makes one; --peer names a member of another"
        )
        return CommandError(text, reason="not_bootstrapped")
    return CommandError(f"no leader is known at {url} ({status.state.value}: {status.reason})", reason="no_leader")


def _peer_url(status: StatusResponse, node_id: str | None) -> str | None:
    return next((url for named, url in status.peer_urls() if named == node_id), None)


# -- edits: pure ------------------------------------------------------------------------------------------------------


def adding(newcomers: Sequence[MemberModel]) -> Edit:
    """As learners; those with `promote` become voters by themselves when they have caught up."""

    def edit(now: ConfigurationModel) -> tuple[list[MemberModel], list[MemberModel]] | None:
        present = {m.id for m in (*now.voters, *now.learners)}
        missing = [m for m in newcomers if m.id not in present]
        return (now.voters, [*now.learners, *missing]) if missing else None

    return edit


def check_id(now: ConfigurationModel, given: str, kind: str = "member") -> None:
    """Raises CommandError unless `given` is the id of a member, now or before; it names the one that was meant."""
    present = (*now.voters, *now.learners, *now.outgoing)
    if given in now.tombstones or any(m.id == given for m in present):
        return
    meant = [m.id for m in present if given.rstrip("/") in (m.id.rpartition("-")[0], m.peer_url, m.client_url)]
    if meant:
        raise CommandError(f"{given} is no id: that member's id is {' or '.join(meant)}", reason="unknown_member")
    text = f"{given} is no {kind} of this cluster: `oarlock member list` shows who is"
    raise CommandError(text, reason="unknown_member")


def promoting(node_id: str) -> Edit:
    def edit(now: ConfigurationModel) -> tuple[list[MemberModel], list[MemberModel]] | None:
        if any(m.id == node_id for m in now.voters):
            return None
        if all(m.id != node_id for m in now.learners):
            check_id(now, node_id, "learner")
            raise CommandError(
                f"{node_id} was removed, and never returns: reset it, and add it", reason="unknown_member"
            )
        learners = [m.model_copy(update={"promote": True}) if m.id == node_id else m for m in now.learners]
        return None if learners == now.learners else (now.voters, learners)

    return edit


def moving(member: MemberModel) -> Edit:
    """Its addresses as they are now; whether it votes stays as it is."""

    def edit(now: ConfigurationModel) -> tuple[list[MemberModel], list[MemberModel]] | None:
        check_id(now, member.id)
        update = {"peer_url": member.peer_url, "client_url": member.client_url}
        moved = [
            [m.model_copy(update=update) if m.id == member.id else m for m in group]
            for group in (now.voters, now.learners)
        ]
        return None if moved == [now.voters, now.learners] else (moved[0], moved[1])

    return edit


def removing(node_id: str) -> Edit:
    def edit(now: ConfigurationModel) -> tuple[list[MemberModel], list[MemberModel]] | None:
        voters = [m for m in now.voters if m.id != node_id]
        learners = [m for m in now.learners if m.id != node_id]
        if len(voters) == len(now.voters) and len(learners) == len(now.learners):
            check_id(now, node_id)
            return None  # it was removed before
        if not voters:
            raise CommandError(f"{node_id} is the last voter: a cluster ends by stopping its members, not like this")
        return voters, learners

    return edit


def swapping(old_id: str, new: MemberModel) -> Edit:
    """One joint change: `new`, a learner, takes the place of `old_id`, so that no even size is passed through."""

    def edit(now: ConfigurationModel) -> tuple[list[MemberModel], list[MemberModel]] | None:
        if any(m.id == new.id for m in now.voters) and all(m.id != old_id for m in now.voters):
            return None
        voters = [m for m in now.voters if m.id not in (old_id, new.id)] + [new]
        return voters, [m for m in now.learners if m.id not in (old_id, new.id)]

    return edit
