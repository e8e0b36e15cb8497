"""raftd, the reference server of go-raft, with its command line: a key-value store inside a program of one's own.

$ python examples/raftd.py -p 4001 ~/node.1
$ python examples/raftd.py -p 4002 -join localhost:4001 ~/node.2
$ python examples/raftd.py -p 4003 -join localhost:4001 ~/node.3
$ curl -XPOST http://localhost:4001/db/foo -d 'bar'
$ curl http://localhost:4002/db/foo
bar
"""

import argparse
from pathlib import Path

import uvicorn
from fastapi import FastAPI, HTTPException, Request
from fastapi.responses import PlainTextResponse

import oarlock
from oarlock import Machine, Member, Table, command, query


class Db(Machine):
    values: Table[str, bytes]

    @command
    def write(self, key: str, value: bytes) -> None:
        self.values[key] = value

    @query
    def read(self, key: str) -> bytes | None:
        return self.values.get(key)


def server(member: Member[Db]) -> FastAPI:
    app = FastAPI(lifespan=member.lifespan)
    app.mount("/raft", member.asgi)
    app.add_exception_handler(oarlock.Error, oarlock.problem)

    @app.post("/db/{key}", response_class=PlainTextResponse)
    async def write(key: str, request: Request) -> str:
        await member.do(Db.write, key, await request.body())
        return ""

    @app.get("/db/{key}", response_class=PlainTextResponse)
    async def read(key: str) -> bytes:
        async with member.read() as db:
            value = db.read(key)
        if value is None:
            raise HTTPException(404)
        return value

    return app


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description="raftd", add_help=False)
    parser.add_argument("-h", default="localhost", metavar="HOST")
    parser.add_argument("-p", default=4001, type=int, metavar="PORT")
    parser.add_argument("-join", metavar="HOST:PORT", help="a member of the cluster to join")
    parser.add_argument("path", type=Path, help="directory for the data")
    options = parser.parse_args()
    member = Member(
        Db,
        name=f"raftd-{options.p}",
        data_dir=options.path,
        url=f"http://{options.h}:{options.p}/raft",
        join=[f"http://{options.join}/raft"] if options.join else [],
    )
    uvicorn.run(server(member), host=options.h, port=options.p)
