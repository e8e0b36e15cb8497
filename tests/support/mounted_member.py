"""Runs an embedded member below a path prefix of a FastAPI application, on uvicorn, in the test's event loop."""

import asyncio
import socket
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any

import httpx
import uvicorn
from fastapi import FastAPI

from oarlock import Machine, Member


@asynccontextmanager
async def mounted_member(directory: Path, cls: type[Machine], **options: Any) -> AsyncIterator[tuple[Member[Any], str]]:
    """Yields the ready member and its URL."""
    with socket.create_server(("127.0.0.1", 0)) as listener:
        url = f"http://127.0.0.1:{listener.getsockname()[1]}/internal/raft"
        member = Member(cls, name="mounted", data_dir=directory, url=url, bootstrap=True, timeout=30, **options)
        app = FastAPI(lifespan=member.lifespan)
        app.mount("/internal/raft", member.asgi)
        server = uvicorn.Server(uvicorn.Config(app, log_config=None))
        serving = asyncio.create_task(server.serve([listener]))
        try:
            await asyncio.wait_for(member.ready(), 60)
            yield member, url
        finally:
            server.should_exit = True
            await asyncio.wait_for(serving, 60)


@asynccontextmanager
async def served(member: Member[Any], url: str, **options: Any) -> AsyncIterator[None]:
    """Serves the member at `/raft` on the port of `url`, without waiting for it. `options` are passed to uvicorn."""
    app = FastAPI(lifespan=member.lifespan)
    app.mount("/raft", member.asgi)
    server = uvicorn.Server(uvicorn.Config(app, port=httpx.URL(url).port, log_config=None, **options))
    serving = asyncio.create_task(server.serve())
    try:
        yield
    finally:
        server.should_exit = True
        await serving
