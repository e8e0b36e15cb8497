"""Serves the two supported methods of etcd's Auth service. Oarlock has tokens instead of users and roles.

etcd's Go client calls `Authenticate` again for each stream, so the method must be cheap. It does not write to the Raft
log. Instead of issuing a new token, it returns the token that the client supplied as its password. The returned token
is therefore valid on every member until it expires or is revoked.
"""

from __future__ import annotations

from typing import Final

from oarlock.api.etcd.errors import etcd_error
from oarlock.api.etcd.headers import Headers
from oarlock.api.etcd.request import Procedure, Response, Rpc
from oarlock.api.rpc import Code
from oarlock.etcd_messages import etcdserverpb as pb
from oarlock.service.auth import ANONYMOUS, Authenticator
from oarlock.service.consensus import Consensus

_CREATE: Final = "Oarlock has tokens instead of users and roles, so use `oarlock token create`"
_LIST: Final = "Oarlock has tokens instead of users and roles, so use `oarlock token list`"
_REVOKE: Final = "Oarlock has tokens instead of users and roles, so use `oarlock token revoke`"

AUTH_ALTERNATIVES: Final = {
    "AuthEnable": "use `oarlock auth enable`, which requires the cluster token",
    "AuthDisable": "use `oarlock auth disable`, which requires the cluster token",
    **dict.fromkeys(("UserAdd", "UserGrantRole", "RoleAdd", "RoleGrantPermission"), _CREATE),
    **dict.fromkeys(("UserGet", "UserList", "RoleGet", "RoleList"), _LIST),
    **dict.fromkeys(("UserDelete", "RoleDelete"), _REVOKE),
    **dict.fromkeys(
        ("UserChangePassword", "UserRevokeRole", "RoleRevokePermission"), f"{_CREATE} and `oarlock token revoke`"
    ),
}
"""What to do instead of each unsupported method of the Auth service."""


class AuthService:
    def __init__(self, consensus: Consensus, headers: Headers) -> None:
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
        caller = self._authenticator.find(token.encode(), certificate_name)
        # The token may have been issued a moment ago, or authentication enabled while this member was disconnected.
        if caller is None or caller is ANONYMOUS:
            await self._consensus.read_barrier()
            caller = self._authenticator.find(token.encode(), certificate_name)
        if caller is ANONYMOUS:
            raise etcd_error(Code.FAILED_PRECONDITION, "authentication is not enabled")
        if caller is None:
            raise etcd_error(Code.INVALID_ARGUMENT, "authentication failed, invalid user ID or password")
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
