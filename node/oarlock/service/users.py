"""Manages users and roles, and logs users in. Every method can raise UserError or RequestError."""

from typing import Final

from oarlock.base.system import usable_cores
from oarlock.machine.auth.tokens import NO_SECRET, AuthState, digest_of
from oarlock.machine.auth.user_commands import (
    DisableAuth,
    Reason,
    RegisterSession,
    Setup,
    UserChange,
    UserCommand,
    UserError,
    describe_user_command,
    encode_user_command,
)
from oarlock.machine.command import MEMBER, Command, Status
from oarlock.runtime.sharing.usage import RequestUsage
from oarlock.service.auth import ANONYMOUS, audit
from oarlock.service.consensus import Consensus
from oarlock.service.context import RequestContext
from oarlock.service.errors import ServiceError, check_ok
from oarlock.service.long_operations import WaitForDisconnect, share_loop
from oarlock.service.passwords import Passwords, hashing_threads
from oarlock.service.types import LINEARIZABLE

TOKENS_PER_WRITE_STEP: Final = 200  # Applying a change takes longer the more tokens exist.


class SetupNotAllowed(ServiceError):
    def __init__(self, problem: str, command: str) -> None:
        remedy = f"run `oarlock auth {command}` with the cluster token, or start the member with --allow-auth-setup"
        super().__init__("forbidden", f"{problem}; {remedy}")


class Users:
    def __init__(self, consensus: Consensus) -> None:
        self._consensus, self._node = consensus, consensus.node
        self._passwords = Passwords(hashing_threads(usable_cores()))

    async def read(self, context: RequestContext, *, user: str | None = None, role: str | None = None) -> AuthState:
        """Returns the current state to an administrator, to the user `user`, or to a holder of the role `role`."""
        await self._consensus.wait_until_fresh(context, LINEARIZABLE)
        state = self._node.auth.known_state()
        if not state.on and not self._node.settings.allow_auth_setup:
            raise SetupNotAllowed("users and roles cannot be managed while authentication is disabled", "enable")
        token = state.numbers.get(context.caller.number)
        if token is None or not (token.name == user or role in token.roles):
            context.caller.check_admin()
        return state

    async def hash_password(self, context: RequestContext, password: str, disconnect: WaitForDisconnect) -> bytes:
        await self.read(context)
        return await self._passwords.hash(password.encode(), context.usage, disconnect)

    async def change(self, context: RequestContext, change: UserChange) -> None:
        """Commits a change, and waits until this member has applied it."""
        await self.read(context)
        node, caller = self._node, context.caller
        if isinstance(change, DisableAuth) and not node.settings.allow_auth_setup:
            raise SetupNotAllowed("clients may not disable authentication", "disable")
        context.usage.write_steps += len(node.auth.state.tokens) // TOKENS_PER_WRITE_STEP
        await self._commit(Setup(change) if caller is ANONYMOUS else change, caller.number, context.usage)
        context.took_effect = True
        action, details = describe_user_command(change)
        audit(node, caller, action, **details)
        await self._consensus.read_barrier()

    async def log_in(self, context: RequestContext, name: str, password: str, disconnect: WaitForDisconnect) -> str:
        """Returns the user's session token. Call it after a read barrier.

        Only the first login with a password writes to the log. The token cannot be registered earlier, because the
        password of an imported hash is unknown.
        """
        auth = self._node.auth
        while True:
            user = auth.known_state().tokens.get(name)
            token = await self._passwords.verify(name, user, password.encode(), context.usage, disconnect)
            await share_loop(self._node.scheduler, context.usage)  # Many logins can share one check.
            current = auth.known_state().tokens.get(name)
            if not (user and current) or current.password_hash == user.password_hash:
                break  # Otherwise the password was set again during the wait, possibly to the same value.
        if not (token and current and current.password_hash):
            raise UserError(Reason.WRONG_PASSWORD)
        if current.digest == NO_SECRET:
            registration = RegisterSession(name, current.password_hash, digest_of(token.encode()))
            await self._commit(registration, MEMBER, context.usage)
        return token

    async def _commit(self, change: UserCommand, by: int, usage: RequestUsage) -> None:
        command = Command(encode_user_command(change), by=by, of_access=True)
        result = await self._consensus.deadlines.wait(self._node.propose_command(command, grows=False, usage=usage))
        if result.status == Status.PRECONDITION:
            raise UserError(Reason(result.body[0]))
        check_ok(result)
