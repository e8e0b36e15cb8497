"""`oarlock cluster recover` against a model of three members: what it says, and what it leaves alone. (With real ones:
tests/integration/cli/test_recover.py.)"""

import json

import httpx
import pytest
from tests.property.recovery_support import CLUSTER, Model, member, three

from oarlock.admin_client.client import AdminClient
from oarlock.cli.cluster import recover as cluster_recover
from oarlock.errors import CallError
from oarlock.quorum_recovery.steps import AdminCall, AdminFailure
from oarlock.wire.admin_models import FreezeRequest, RecoverRequest, UnfreezeRequest

BODIES = {"freeze": FreezeRequest, "unfreeze": UnfreezeRequest, "recover": RecoverRequest}


def admin_of(models: dict[str, Model]) -> AdminClient:
    def respond(request: httpx.Request) -> httpx.Response:
        url, what = f"{request.url.scheme}://{request.url.host}:1", request.url.path.rpartition("/")[2]
        model = models[url]
        if not model.up:
            raise httpx.ConnectError("connection refused")
        reply = model.serve(AdminCall(url, request.url.path, BODIES[what](**json.loads(request.content)), None))
        if isinstance(reply, AdminFailure):
            return httpx.Response(409, json={"code": reply.code, "detail": reply.why, "outcome": "not_applied"})
        return httpx.Response(204) if reply is None else httpx.Response(200, text=reply.model_dump_json())

    return AdminClient([*models], httpx.Client(transport=httpx.MockTransport(respond)), 5.0)


def test_error_names_the_member_that_blocks_recovery_and_the_remedy() -> None:
    models = three()
    models[member("b").peer_url].up = False
    with pytest.raises(CallError, match=f"or start it. If its data is permanently lost, add --gone {member('b').id}"):
        cluster_recover._recover(admin_of(models), CLUSTER, [], start_over=False, confirm=False)
    with pytest.raises(CallError, match=f"{member('c').id}, which responded: omit --gone"):
        cluster_recover._recover(
            admin_of(models), CLUSTER, [member("b").id, member("c").id], start_over=False, confirm=False
        )
    assert {model.cluster for model in models.values()} == {CLUSTER}


def test_recovery_asks_for_confirmation_and_uses_the_newest_data(monkeypatch: pytest.MonkeyPatch) -> None:
    models = three()
    models[member("a").peer_url].up = False
    admin, gone = admin_of(models), [member("a").id]
    monkeypatch.setattr("typer.confirm", lambda question, err: member("b").id not in question)
    with pytest.raises(CallError, match="nothing was recovered"):
        cluster_recover._recover(admin, CLUSTER, gone, start_over=False, confirm=True)
    done = cluster_recover._recover(admin, CLUSTER, gone, start_over=False, confirm=False)
    assert done.node_id == "b-new"
    assert [model.cluster == CLUSTER for model in models.values()] == [True, False, True]
