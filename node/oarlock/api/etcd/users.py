"""Serves the methods of etcd's Auth service that manage users and roles, and that enable or disable authentication."""

from __future__ import annotations

import base64
from collections.abc import Awaitable, Callable
from functools import partial
from typing import Any, Final

from oarlock.api.etcd.errors import etcd_error, own_error
from oarlock.api.etcd.headers import Headers
from oarlock.api.etcd.request import Procedure, Response, Rpc
from oarlock.api.rpc import Code
from oarlock.etcd_messages import etcdserverpb as pb
from oarlock.machine import user_commands as commands
from oarlock.machine.roles import READ_WRITE, ROOT, Grant
from oarlock.machine.users import find_role, find_user
from oarlock.service.long_operations import Disconnected
from oarlock.service.users import Users

_ROOT_GRANTS: Final = (Grant(READ_WRITE, b"", b"\0"),)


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
            password_hash = await self._users.hash_password(rpc.context, request.password)
        return await self._change(rpc, commands.AddUser(request.name, password_hash))

    async def change_password(self, rpc: Rpc, request: pb.AuthUserChangePasswordRequest) -> Response:
        """As in etcd, no password is accepted after a change to the empty password."""
        if request.password:
            password_hash = await self._users.hash_password(rpc.context, request.password)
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
