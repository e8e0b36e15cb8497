"""Runs the snippets in the previous release's manual against current members.

The manual's tutorials and complete programs have their own tests, which take the fixture `edition`. A snippet instead
depends on its page, so these tests supply its names, files and placeholders.
"""

import contextlib
import json
import re
import shutil
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

import pytest
from tests.integration.support.reader import Reader
from tests.support.manual import Edition

pytestmark = pytest.mark.slow

PYTHON, WRITE, EMBED = "use/python.md", "machines/write.md", "machines/embed.md"
COMMAND_LINE, HTTP = "use/command-line.md", "reference/http-api.md"
ONE_MEMBER = "oarlock dev --members 1"
CLIENTS = "from oarlock.client import Client, Transaction\nstore = client = Client()"


@dataclass(frozen=True)
class Program:
    """The Python blocks of one section. They run after `CLIENTS` and `before`."""

    page: str
    heading: str
    before: str = ""
    check: str = ""  # This expression must be true at the end.
    prints: str = ""  # The program never ends, so it is stopped when it has printed this text.


SEATS, CHANGE = "from seats import Seats", "oarlock put config/size 11"
BILLING = """\
from datetime import timedelta
from oarlock import Machine, Retry, Table, command
from oarlock.testing import LocalMember
class Billing(Machine):
    settled: Table[str, bool]
    @command
    def settle(self, invoice: str) -> None:
        self.settled[invoice] = True
    @command
    def send(self, invoice: str) -> None:
        {block}
with LocalMember(Billing) as member:
    member.do(Billing.send, "a")
    member.advance(86_401)
    with member.read() as billing:
        assert billing.settled["a"]
"""
PROGRAMS_BY_CLUSTER = {
    "oarlock dev": [
        Program(PYTHON, "Connect to a cluster", check="Client().get('config/color').text == 'blue'"),
        Program(PYTHON, "Read and write keys", check="[item.key for item in store.list()] == ['config/size']"),
        Program(PYTHON, "Watch for changes", prints="put config/size 1"),
        Program(PYTHON, "Run a transaction", check="(count_attempt('a'), store.get('visits').text) == (None, '1')"),
        Program(PYTHON, "Use leases, locks and elections", check="store.get('reports/latest').text == 'done'"),
        Program(PYTHON, "Stop a watch or a wait", prints="config/size"),
        Program(PYTHON, "Handle errors", check="store.get('orders/17').text == 'paid'"),
        Program(PYTHON, "Use asyncio", prints="config/size 1"),
    ],
    f"{ONE_MEMBER} --machine bank.py:Bank": [Program(PYTHON, "Call a state machine", check="balance == 100")],
    f"{ONE_MEMBER} --machine job_queue.py:JobQueue": [
        Program(
            PYTHON,
            "Wait until a command can succeed",
            before="from job_queue import JobQueue\nstore.do(JobQueue.put, 'resize')",
            check="job.payload == 'resize'",
        )
    ],
    f"{ONE_MEMBER} --machine seats.py:Seats": [
        Program(WRITE, "Call commands and queries", check="store.query(Seats.holder, 'b1') is None"),
        Program(WRITE, "Wait for a change", before=SEATS, check="store.query(Seats.holder, 'a1') == 'bob'"),
        Program(WRITE, "Follow a query", before=SEATS, prints="bob"),
    ],
}
# The other sections with Python blocks, by the test that runs or checks them.
OTHER_PYTHON = {
    "test_timer_with_retries_fires": {WRITE: ["Handle failed timers"]},
    "test_guide_snippets.py": {
        "../README.md": ["Replicate your own code"],
        WRITE: ["Run your first class", "Test without a cluster", "Run commands later", "Find rows with an index"],
        "machines/upgrade.md": ["Write the new version", "Test the upgrade"],
    },
    "test_applications.py": {PYTHON: ["Test your application"]},
    "test_recipes.py": {
        PYTHON: [
            *("Elect a leader", "Protect an external resource with a lock", "Load and follow configuration"),
            *("Register a service", "Increment a counter", "Transfer between two keys", "Process a job queue"),
        ]
    },
    "test_embedded_deployment.py": {
        EMBED: ["Configure the member", "Run in FastAPI or another ASGI application", "Test the routes"]
    },
    "No test, because Flask is not installed. Only the declarations that it uses are checked.": {
        EMBED: ["Run in Flask, Django or another synchronous program"]
    },
}


@pytest.fixture
def reader(tmp_path: Path, previous: Edition) -> Iterator[Reader]:
    with contextlib.closing(Reader(tmp_path, previous)) as reader:
        for name in ("bank.py", "job_queue.py"):
            shutil.copy(previous.root / "examples" / name, reader.clone)
        (reader.clone / "seats.py").write_text(*reader.blocks(WRITE, "Run your first class", "python"))
        (reader.clone / "config.json").write_text('{"debug": false}')
        reader.run("set -o pipefail\n")
        yield reader


def run_python(reader: Reader, source: str) -> None:
    (reader.clone / "program.py").write_text(source)
    reader.run("python program.py\n")


def prompted(transcript: str) -> list[str]:
    return re.findall(r"^\$ (.*\n)", transcript, re.MULTILINE)


def test_every_python_block_is_run_or_has_a_reason(previous: Edition) -> None:
    listed = [(one.page, one.heading) for programs in PROGRAMS_BY_CLUSTER.values() for one in programs]
    listed += [(page, one) for pages in OTHER_PYTHON.values() for page, headings in pages.items() for one in headings]
    covered = {block for page, heading in listed for block in previous.blocks(page) if block.heading == heading}
    covered |= set(previous.blocks("reference/python-api.md"))  # test_previous_interfaces.py checks this page.
    assert [one.section for one in previous.blocks() if one.language == "python" and one not in covered] == []


@pytest.mark.parametrize("cluster", PROGRAMS_BY_CLUSTER, ids=["store", "bank", "job queue", "seats"])
def test_python_snippets_run(reader: Reader, cluster: str) -> None:
    reader.run(cluster)
    for program in PROGRAMS_BY_CLUSTER[cluster]:
        source = "\n".join((CLIENTS, program.before, *reader.blocks(program.page, program.heading, "python")))
        if program.prints:
            (reader.clone / "program.py").write_text(source)
            reader.run_until("python -u program.py", program.prints, cause=CHANGE if "--machine" not in cluster else "")
        else:
            run_python(reader, f"{source}\nassert {program.check}\n")


def test_timer_with_retries_fires(reader: Reader) -> None:
    (block,) = reader.blocks(WRITE, "Handle failed timers", "python")
    run_python(reader, BILLING.format(block=block))


def test_commands_for_keys_locks_and_monitoring_run(reader: Reader) -> None:
    reader.run(ONE_MEMBER)
    (keys,) = reader.blocks(COMMAND_LINE, "Read and write keys")
    for line in keys.replace("--if-match 42", "--if-match 2").splitlines(keepends=True):
        if line.startswith("oarlock watch"):
            reader.run_until(line, "app/new", cause="oarlock put app/new 1")
        else:
            reader.run(line)
    assert reader.run("oarlock get app/flags\n").strip() == "--verbose"
    assert "delete" in reader.run(*prompted(*reader.blocks("run/monitor.md", "Find who changed a key", "console")))

    reader.do("run/backup.md", "Save a backup on hosts")
    preview, _, deletion = reader.blocks(COMMAND_LINE, "Delete a prefix")[0].splitlines()  # The second line asks.
    assert "app/flags" in reader.run(f"{preview}\n")
    reader.run(f"{deletion}\n")
    assert "app/" not in reader.run("oarlock list\n")
    undo = reader.blocks("run/recover.md", "Undo changes")[0].splitlines()[-1]  # The other lines need a bucket.
    assert "--verbose" in reader.run(f"{undo} --yes\noarlock get app/flags\n")
    reader.do("etcd/migrate.md", "Export a backup")
    assert "app/" in reader.run(*reader.blocks("run/monitor.md", "Find what fills the store"))
    reader.run(reader.blocks("run/monitor.md", "Find who sends the load")[0].splitlines(keepends=True)[-1])

    reader.run("for name in backup.sh scheduler; do echo '#!/bin/sh\necho ran' > $name; chmod +x $name; done\n")
    assert reader.do(COMMAND_LINE, "Run a command under a lock").splitlines().count("ran") == 3


def test_archive_is_written_listed_and_verified(reader: Reader) -> None:
    reader.run(f"{ONE_MEMBER} --dir data")
    reader.run("oarlock put app/config 1\nmkdir archive\n")
    page, heading = "run/backup.md", "Archive on hosts"
    (start,) = re.findall(r"ExecStart=\S+/(oarlock .*) --listen", *reader.blocks(page, heading, "ini"))
    (listing,) = prompted(*reader.blocks(page, heading, "console"))
    script = f"""\
OARLOCK_TOKEN_FILE=data/token {start} &
until {listing.strip()} | grep restorable; do kill -0 $!; sleep 0.2; done
kill $!; wait $!
{reader.blocks(page, "Verify the archive")[0]}"""
    reader.run(script.replace("/mnt/archive", "$PWD/archive"))


def test_requests_to_the_store_succeed(reader: Reader) -> None:
    """curl fails if a response has an error status."""
    reader.run(f"{ONE_MEMBER} --dir data")
    assert '{"debug": false}' in reader.do(HTTP, "Keys")
    for heading, placeholder, field in (("Leases", "ID", "lease"), ("Locks and elections", "42", "token")):
        first, rest = reader.blocks(HTTP, heading)[0].split("\n", 1)
        reader.run(re.sub(rf"\b{placeholder}\b", str(json.loads(reader.run(f"{first}\n"))[field]), rest))
    reader.run_until(*prompted(*reader.blocks(HTTP, "Watches", "text")), "event: change", cause="oarlock put app/b 1")
    (reader.clone / "txn.json").write_text(*reader.blocks(HTTP, "Transactions", "json"))
    assert json.loads(reader.run('curl "$OARLOCK_ENDPOINTS/v1/txn" -d @txn.json\n'))["succeeded"] is False
    reader.run(re.sub(r"\| jq .*", "", *reader.blocks(HTTP, "Cluster health and load")))
    put, watch = reader.blocks("reference/etcd.md", "JSON gateway")[0].splitlines()
    reader.run_until(watch, "YmFy", cause=put)
    reader.run("cp data/token token\n")
    assert "node_id" in reader.do(HTTP, "Admin API")


def test_requests_to_a_state_machine_succeed(reader: Reader) -> None:
    start, requests = reader.blocks(WRITE, "Run your first class")
    reader.run(start)
    hold, holder, wait = requests.splitlines(keepends=True)
    for line in (hold, holder):
        assert reader.run(line) == line.partition("# ")[2].strip()
    # The page waits for 30 seconds, until the hold expires.
    release = """curl "$OARLOCK_ENDPOINTS/v1/commands/release" -d '{"seat": "a1"}'"""
    assert '"bob"' in reader.run(f"{wait.strip()} &\n{release}\nwait $!\n{holder}")
    reader.run("".join(reader.blocks(WRITE, "Handle failed timers")[0].splitlines(keepends=True)[:2]))
    reader.do("machines/upgrade.md", "Check a release against a backup")
