"""Serves `Authenticate` and `AuthStatus`. The other methods of etcd's Auth service are in `users.py`.

etcd's Go client calls `Authenticate` again for each stream, so the method must be cheap. If the client supplies a token
as its password, the method returns that token. A user who has a real password gets a session token
(`service/passwords.py`). Both are valid on every member.
"""

from __future__ import annotations

from oarlock.api.etcd.errors import etcd_error
from oarlock.api.etcd.headers import Headers
from oarlock.api.etcd.request import Procedure, Response, Rpc
from oarlock.api.rpc import Code
from oarlock.etcd_messages import etcdserverpb as pb
from oarlock.service.auth import ANONYMOUS, Authenticator
from oarlock.service.consensus import Consensus
from oarlock.service.users import Users


class AuthService:
    def __init__(self, consensus: Consensus, users: Users, headers: Headers) -> None:
        self._users = users
        self._consensus, self._node, self._headers = consensus, consensus.node, headers
        self._authenticator = Authenticator(consensus.node, lambda token: token)

    def procedures(self) -> list[Procedure]:
        auth = "/etcdserverpb.Auth"
        return [
            Procedure(
                f"{auth}/Authenticate",
                pb.AuthenticateRequest,
                self.authenticate,
                uses_store=False,
                public=True,
                retried=True,
            ),
            Procedure(f"{auth}/AuthStatus", pb.AuthStatusRequest, self.status, uses_store=False),
        ]

    async def authenticate(self, rpc: Rpc, request: pb.AuthenticateRequest) -> Response:
        token, certificate_name = token_of(request.name, request.password), rpc.call.certificate_name
        user = self._node.auth.state.tokens.get(request.name)
        if user is not None and user.is_user:  # A session token is not a password.
            token = ""
        caller = self._authenticator.find(token.encode(), certificate_name)
        # The token may have been issued a moment ago, or authentication enabled while this member was disconnected.
        if caller is None or caller is ANONYMOUS:
            await self._consensus.read_barrier()
            caller = self._authenticator.find(token.encode(), certificate_name)
        if caller is ANONYMOUS:
            raise etcd_error(Code.FAILED_PRECONDITION, "authentication is not enabled")
        if caller is None:
            token = await self._users.log_in(rpc.context, request.name, request.password)
        return pb.AuthenticateResponse(header=self._headers.current(), token=token)

    async def status(self, rpc: Rpc, _: pb.AuthStatusRequest) -> Response:
        """Reports whether authentication is enabled. As in etcd, the caller must be an administrator.

        `authRevision` is the log index at which authentication was last enabled or disabled.
        """
        rpc.context.caller.check_admin()
        await self._consensus.read_barrier()
        state = self._node.auth.known_state()
        return pb.AuthStatusResponse(
            header=self._headers.current(), enabled=state.on, authRevision=max(1, state.switched_at)
        )


def token_of(name: str, password: str) -> str:
    """Builds the token `NAME.SECRET` from a user name and a password. The password may be `NAME.SECRET` or `SECRET`.

    Returns an empty string if the `NAME` in the password differs from `name`. A name may contain dots, but a secret may
    not.
    """
    token_name, dot, secret = password.rpartition(".")
    return f"{name}.{secret}" if not dot or token_name == name else ""
