"""Models the authentication state of the fake members, and the admin calls that change it."""

from dataclasses import dataclass, field
from typing import TYPE_CHECKING

from tests.operator import oracles

from oarlock.cluster.versions import OPT_OUT_SINCE
from oarlock.wire.auth_models import AuthRequest, AuthResponse, TokenModel, TokenRequest, TokenResponse, TokensResponse
from oarlock_operator.admin_client import MemberError
from oarlock_operator.resources.client_secrets import hash_token
from oarlock_operator.state.observed import Endpoint

if TYPE_CHECKING:
    from tests.operator.fake.admin_api import FakeMembers

RIGHTS = ("read", "write", "lock", "call", "admin")


@dataclass
class AuthState:
    """The replicated authentication state: whether authentication is enabled, and the tokens by name."""

    on: bool = False
    is_opted_out: bool = False
    tokens: dict[str, TokenModel] = field(default_factory=dict)

    def authenticate(self, token: str) -> TokenModel | None:
        """Returns the record of a valid token, or None if a member would reject the token."""
        found = self.tokens.get(token.rpartition(".")[0])
        return found if found is not None and found.sha256 == hash_token(token) else None


class AccessCalls:
    """Implements the admin API's calls for authentication and tokens."""

    async def tokens(self: FakeMembers, endpoint: Endpoint) -> TokensResponse:
        await self.sim.before("tokens", "Member", endpoint.ip)
        self._leader(endpoint)
        return TokensResponse(tokens=list(self.sim.auth_state.tokens.values()))

    async def issue(self: FakeMembers, endpoint: Endpoint, request: TokenRequest) -> TokenResponse:
        await self._begin("issue", endpoint)
        self._keep(request)
        self._done(f"issue {request.name}")
        return TokenResponse(name=request.name, token=None)

    async def revoke(self: FakeMembers, endpoint: Endpoint, name: str) -> None:
        await self._begin("revoke", endpoint)
        self.sim.auth_state.tokens.pop(name, None)
        self._done(f"revoke {name}")

    async def switch(self: FakeMembers, endpoint: Endpoint, request: AuthRequest) -> AuthResponse:
        await self._begin("switch", endpoint)
        if request.enabled:
            self._keep(TokenRequest(name=request.name, sha256=request.sha256, admin=True, replace=True))
        state = self.sim.auth_state
        state.is_opted_out = not request.enabled and (state.on or self.sim.cluster_version >= OPT_OUT_SINCE)
        state.on = request.enabled
        self._done(f"switch {'on' if request.enabled else 'off'}")
        return AuthResponse(enabled=request.enabled, token=None)

    async def _begin(self: FakeMembers, call: str, endpoint: Endpoint) -> None:
        await self.sim.before(call, "Member", endpoint.ip)
        group, _ = self._leader(endpoint)
        oracles.check_auth_change(self.operator_view)
        if group.min_voters:
            raise MemberError("no cluster version is active yet", "version_not_in_force", 503)

    def _keep(self: FakeMembers, request: TokenRequest) -> None:
        assert request.sha256 or request.certificate, (
            f"the request for the token {request.name} has no hash or certificate, so a lost response would lose the "
            "generated secret"
        )
        known, tokens = self.sim.auth_state.tokens.get(request.name), self.sim.auth_state.tokens
        rights = {key: getattr(request, key) for key in RIGHTS}
        made = TokenModel(
            name=request.name, sha256=request.sha256 or "", certificate=bool(request.certificate), **rights
        )
        if known not in (None, made) and not request.replace:
            raise MemberError("there is a token of that name", "token_exists", 409)
        tokens[request.name] = made
