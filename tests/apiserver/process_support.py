"""Helpers for the tests that run the operator's process against a real API server."""

import asyncio
from collections.abc import Callable
from typing import Any

from tests.apiserver.server import ApiServer
from tests.support.waiting import async_wait_until

from oarlock_operator import crd, names

DEFINITIONS = "/apis/apiextensions.k8s.io/v1/customresourcedefinitions"


async def until(true: Callable[[], Any], seconds: float = 120) -> None:
    await async_wait_until(lambda: asyncio.to_thread(true), seconds=seconds, interval=0.2)


async def install(own: ApiServer) -> None:
    for plural, definition in crd.DEFINITIONS.items():
        assert own.http.post(DEFINITIONS, json=definition()).status_code in (201, 409)
        await until(lambda plural=plural: own.http.get(f"/apis/{names.API_VERSION}/{plural}").is_success)
