"""Lists the changelog's upgrade steps, as edits to the examples in the previous release's manual.

If a deliberate change breaks an example, describe the step in CHANGELOG.md, and add a row that performs it:

    Step(
        files="docs/run/*.md",
        old="oarlock cluster bootstrap",
        new="oarlock cluster bootstrap --insecure",
        changelog="Add `--insecure` to bootstrap a cluster without TLS.",
    ),

To withdraw a name, replace it with its successor or with nothing. Empty the table when `releases.NEWEST` changes.
"""

from dataclasses import dataclass
from pathlib import Path


@dataclass(frozen=True, kw_only=True)
class Step:
    files: str  # A glob pattern, relative to the root of the release.
    old: str  # Every occurrence of this text is replaced.
    new: str
    changelog: str  # The sentence that tells users to make this edit. Its line breaks do not matter.

    def apply(self, root: Path, changes: str) -> None:
        """Edits the release in `root`. `changes` is the part of the changelog that is newer than that release."""
        sentence = " ".join(self.changelog.split())
        assert sentence.endswith("."), f"{self} must quote a complete sentence"
        assert sentence in " ".join(changes.split()), f"CHANGELOG.md does not have the sentence of {self}"
        files = [file for file in root.glob(self.files) if self.old in file.read_text()]
        assert files, f"{self} changes nothing"
        for file in files:
            file.write_text(file.read_text().replace(self.old, self.new))


_OPEN = "Add `--plaintext --no-auth` to bootstrap a cluster without TLS and authentication."

STEPS: list[Step] = [
    *(
        Step(files=files, old=old, new=f"{old} --plaintext --no-auth", changelog=_OPEN)
        for files, old in (
            ("docs/install.md", "docker exec m1 oarlock cluster bootstrap"),
            ("examples/compose/compose.yaml", "command: cluster bootstrap"),
        )
    ),
    Step(
        files="docs/reference/python-api.md",
        old="bootstrap: bool = True",
        new="bootstrap: bool | None = None",
        changelog="An embedded member with a token no longer creates a cluster by default.",
    ),
]
