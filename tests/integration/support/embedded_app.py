"""A program that embeds a member, as docs/machines/embed.md shows it: what uvicorn runs in
machines/test_embedded.py."""

import asyncio
import os
from collections.abc import AsyncIterator
from pathlib import Path

from examples.bank import Bank
from fastapi import FastAPI
from fastapi.responses import StreamingResponse

import oarlock
from oarlock import Member
from oarlock.embedded import Peer

urls = os.environ["URLS"].split(",")
number = int(os.environ["NUMBER"])
member = Member(
    Bank,
    name=f"b{number}",
    data_dir=Path(os.environ["HOME_DIR"], f"b{number}"),
    url=urls[number],
    join=urls,
    bootstrap=True,
    token=os.environ["TOKEN"],
)
app = FastAPI(lifespan=member.lifespan)
app.mount("/x/y", member.asgi)
app.add_exception_handler(oarlock.Error, oarlock.problem)


@app.post("/open")
async def open_account(who: str, amount: int) -> int:
    return await member.do(Bank.open, who, amount)


@app.post("/once/{key}")
async def open_once(key: str, who: str, amount: int) -> int:
    return await member.once(key).do(Bank.open, who, amount)


@app.get("/balance/{who}")
async def balance(who: str, stale: bool = False) -> int | None:
    async with member.read(stale=stale) as bank:
        return bank.balance(who)


@app.get("/late")
async def late() -> str:
    async with member.read() as bank:
        await asyncio.sleep(0)
        try:
            return str(bank.balance("ann"))
        except RuntimeError as error:
            return str(error)


@app.get("/members")
async def members() -> list[Peer]:
    return member.members


@app.get("/events")
async def events() -> StreamingResponse:
    async def lines() -> AsyncIterator[str]:
        async for event in member.events():
            yield f"{event}\n"

    return StreamingResponse(lines())


@app.post("/leave")
async def leave() -> None:
    await member.leave()


@app.post("/transfer")
async def transfer() -> None:
    await member.transfer()
