"""Checks the types of every Python block in the README and the manual, as a user's mypy would.

Each block becomes a module in build/manual-examples. A block that continues an earlier one gets the names that its page
has introduced, from `CONTEXTS`.
"""

import re
import shutil
import subprocess
import sys
import textwrap
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
OUTPUT = ROOT / "build/manual-examples"
_BLOCK = re.compile(r"^( *)```python\n(.*?)^\1```$", re.MULTILINE | re.DOTALL)
_SKIPPED = ("docs/development/", "docs/reference/python-api.md")  # These pages quote the source.

_STORE = "from oarlock.client import Client, Transaction\nstore: Client\n"
_MACHINE = "from oarlock import Machine, NotYet, Table, command, query\n"
_SEATS = "from oarlock.client import Client\nfrom seats import Seats\nclient: Client\n"
_BILLING = """\
from datetime import timedelta
from oarlock import Machine, Retry, command
class Billing(Machine):
    @command
    def settle(self, invoice: str) -> None: ...
self: Billing
invoice: str
"""
_UPGRADE = """\
from typing import Any
from oarlock.testing import LocalMember
from seats import Seats as OldSeats
from new_seats import Seats
"""
# For each page, a block gets the context of the first text that it contains.
CONTEXTS = {
    "docs/use/python.md": {
        "Client(": "",
        "LocalStore": "",
        "JobQueue": f"{_STORE}from job_queue import JobQueue\n",
        "": _STORE,
    },
    "docs/machines/write.md": {"from oarlock": "", "client.": _SEATS, "Billing": _BILLING, "": _MACHINE},
    "docs/machines/upgrade.md": {"class Seats": _MACHINE, "": _UPGRADE},
    "docs/machines/embed.md": {"member.in_thread": "from cluster import member\n"},
}
# Other blocks import the blocks with these texts, under the file names that the pages give them.
MODULES = {
    "cluster": ("member = Member(", "member.in_thread("),
    "app": ("app = FastAPI(",),
    "new_seats": ("version = 2",),
}


def write_modules() -> None:
    shutil.rmtree(OUTPUT, ignore_errors=True)
    OUTPUT.mkdir(parents=True)
    for page in (ROOT / "README.md", *sorted(ROOT.glob("docs/**/*.md"))):
        name, text = page.relative_to(ROOT).as_posix(), page.read_text()
        for match in () if name.startswith(_SKIPPED) else _BLOCK.finditer(text):
            block, line = textwrap.dedent(match[2]), text.count("\n", 0, match.start()) + 1
            context = next((code for part, code in CONTEXTS.get(name, {}).items() if part in block), "")
            module = next((module for module, parts in MODULES.items() if any(part in block for part in parts)), "")
            file = OUTPUT / f"{module or re.sub('[/.-]', '_', f'{name}_line_{line}')}.py"
            file.write_text((file.read_text() if file.exists() else context) + block)
    (OUTPUT / "flask.pyi").write_text("from typing import Any\nFlask: Any\n")  # Flask is not installed.


def main() -> int:
    """The manual may omit annotations for brevity, but the bodies of all functions are checked."""
    write_modules()
    for example in ROOT.glob("examples/*.py"):
        shutil.copy(example, OUTPUT)
    options = ("--no-error-summary", "--allow-untyped-defs", "--allow-incomplete-defs", "--allow-untyped-calls")
    more = ("--allow-untyped-decorators", "--no-warn-return-any", "--check-untyped-defs")
    return subprocess.run([sys.executable, "-m", "mypy", *options, *more, OUTPUT], cwd=ROOT).returncode


if __name__ == "__main__":
    sys.exit(main())
