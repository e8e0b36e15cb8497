"""Serves etcd's Auth service, which logs clients in, manages users and roles, and turns authentication on or off."""

import base64
from collections.abc import Awaitable, Callable
from functools import partial
from typing import Any, Final

from oarlock.api.etcd.errors import etcd_error, own_error
from oarlock.api.etcd.headers import Headers
from oarlock.api.etcd.request import Procedure, Response, Rpc
from oarlock.api.rpc import Code
from oarlock.etcd_messages import etcdserverpb as pb
from oarlock.machine.auth import user_commands as commands
from oarlock.machine.auth.roles import READ_WRITE, ROOT, Grant
from oarlock.machine.auth.users import find_role, find_user
from oarlock.runtime.errors import RequestError
from oarlock.runtime.lifecycle.client_lifecycle import Kind
from oarlock.service.auth import ANONYMOUS, Authenticator
from oarlock.service.consensus import Consensus
from oarlock.service.long_operations import Disconnected
from oarlock.service.users import Users

_ROOT_GRANTS: Final = (Grant(READ_WRITE, b"", b"\0"),)


class AuthService:
    """Serves `Authenticate` and `AuthStatus`.

    etcd's Go client calls `Authenticate` again for each stream, so the method must be cheap. If the client supplies a
    token as its password, the method returns that token. A user who has a real password gets a session token
    (`service/passwords.py`). Both are valid on every member.
    """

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
                kind=self._kind_of_login,
                retried=True,
            ),
            Procedure(f"{auth}/AuthStatus", pb.AuthStatusRequest, self.status, uses_store=False),
        ]

    def _kind_of_login(self, request: pb.AuthenticateRequest) -> Kind:
        """A login needs no leader if this member would accept its token for a stale read.

        Such a login grants nothing, because it returns the token that the client has sent.
        """
        try:
            caller = self._authenticator.find(self._token_in(request).encode(), None)
        except RequestError:
            return Kind.CALL
        return Kind.CALL if caller in (None, ANONYMOUS) else Kind.STALE_READ

    def _token_in(self, request: pb.AuthenticateRequest) -> str:
        user = self._node.auth.state.tokens.get(request.name)
        if user is not None and user.is_user:  # A session token is not a password.
            return ""
        return token_of(request.name, request.password)

    async def authenticate(self, rpc: Rpc, request: pb.AuthenticateRequest) -> Response:
        token, certificate_name = self._token_in(request), rpc.call.certificate_name
        caller = self._authenticator.find(token.encode(), certificate_name)
        # The token may have been issued a moment ago, or authentication enabled while this member was disconnected.
        if caller is None or caller is ANONYMOUS:
            await self._consensus.read_barrier()
            caller = self._authenticator.find(token.encode(), certificate_name)
        if caller is ANONYMOUS:
            raise etcd_error(Code.FAILED_PRECONDITION, "authentication is not enabled")
        if caller is None:
            token = await self._users.log_in(rpc.context, request.name, request.password, rpc.disconnected)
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


def _grant_permission(request: pb.AuthRoleGrantPermissionRequest) -> commands.UserChange:
    if not request.HasField("perm"):
        raise etcd_error(Code.INVALID_ARGUMENT, "permission not given")
    permission = request.perm
    return commands.GrantPermission(request.name, Grant(permission.permType, permission.key, permission.range_end))


_CHANGES: Final[dict[str, Callable[[Any], commands.UserChange]]] = {
    "AuthEnable": lambda _: commands.EnableAuth(),
    "AuthDisable": lambda _: commands.DisableAuth(),
    "UserDelete": lambda request: commands.DeleteUser(request.name),
    "UserGrantRole": lambda request: commands.GrantRole(request.user, request.role),
    "UserRevokeRole": lambda request: commands.RevokeRole(request.name, request.role),
    "RoleAdd": lambda request: commands.AddRole(request.name),
    "RoleDelete": lambda request: commands.DeleteRole(request.role),
    "RoleGrantPermission": _grant_permission,
    "RoleRevokePermission": lambda request: commands.RevokePermission(request.role, request.key, request.range_end),
}
"""The methods whose request translates directly into a command."""


class UserService:
    def __init__(self, users: Users, headers: Headers) -> None:
        self._users, self._headers = users, headers

    def procedures(self) -> list[Procedure]:
        return [
            *(_procedure(method, partial(self._translate, method), writes=True) for method in _CHANGES),
            _procedure("UserAdd", self.add_user, writes=True),
            _procedure("UserChangePassword", self.change_password, writes=True),
            _procedure("UserGet", self.get_user),
            _procedure("UserList", self.list_users),
            _procedure("RoleGet", self.get_role),
            _procedure("RoleList", self.list_roles),
        ]

    async def add_user(self, rpc: Rpc, request: pb.AuthUserAddRequest) -> Response:
        if request.options.no_password:
            password_hash = None
        elif request.hashedPassword and not request.password:
            password_hash = _decode_hash(request.hashedPassword)
        else:
            password_hash = await self._users.hash_password(rpc.context, request.password, rpc.disconnected)
        return await self._change(rpc, commands.AddUser(request.name, password_hash))

    async def change_password(self, rpc: Rpc, request: pb.AuthUserChangePasswordRequest) -> Response:
        """As in etcd, no password is accepted after a change to the empty password."""
        if request.password:
            password_hash = await self._users.hash_password(rpc.context, request.password, rpc.disconnected)
        else:
            password_hash = _decode_hash(request.hashedPassword) if request.hashedPassword else b""
        return await self._change(rpc, commands.ChangePassword(request.name, password_hash))

    async def get_user(self, rpc: Rpc, request: pb.AuthUserGetRequest) -> Response:
        user = find_user(await self._users.read(rpc.context, user=request.name), request.name)
        return pb.AuthUserGetResponse(header=self._headers.current(), roles=user.roles)

    async def list_users(self, rpc: Rpc, _: pb.AuthUserListRequest) -> Response:
        state = await self._users.read(rpc.context)
        return pb.AuthUserListResponse(header=self._headers.current(), users=sorted(state.tokens))

    async def get_role(self, rpc: Rpc, request: pb.AuthRoleGetRequest) -> Response:
        role = find_role(await self._users.read(rpc.context, role=request.role), request.role)
        response = pb.AuthRoleGetResponse(header=self._headers.current())
        for grant in _ROOT_GRANTS if role.name == ROOT else role.grants:
            response.perm.add(permType=grant.kind, key=grant.key, range_end=grant.end)
        return response

    async def list_roles(self, rpc: Rpc, _: pb.AuthRoleListRequest) -> Response:
        state = await self._users.read(rpc.context)
        return pb.AuthRoleListResponse(header=self._headers.current(), roles=sorted(state.roles))

    async def _translate(self, method: str, rpc: Rpc, request: Any) -> Response:
        rpc.context.caller.check_admin()  # A missing permission is reported before an invalid request.
        return await self._change(rpc, _CHANGES[method](request))

    async def _change(self, rpc: Rpc, change: commands.UserChange) -> Response:
        if rpc.call.ended:  # The client gave up while its password waited to be hashed.
            raise Disconnected
        await self._users.change(rpc.context, change)
        return pb.AuthEnableResponse(header=self._headers.current()).SerializeToString()  # All have only a header.


def _procedure(method: str, handler: Callable[[Rpc, Any], Awaitable[Response]], *, writes: bool = False) -> Procedure:
    request_type = getattr(pb, f"Auth{method.removeprefix('Auth')}Request")
    return Procedure(f"/etcdserverpb.Auth/{method}", request_type, handler, writes=writes, uses_store=False)


def _decode_hash(encoded: str) -> bytes:
    try:
        password_hash = base64.b64decode(encoded, validate=True)
    except ValueError:
        password_hash = b""
    if not commands.is_supported_hash(password_hash):
        message = f"hashedPassword must be a base64-encoded bcrypt hash with a cost of 4 to {commands.MAX_BCRYPT_COST}"
        raise own_error(Code.INVALID_ARGUMENT, f"oarlock: {message}")
    return password_hash
