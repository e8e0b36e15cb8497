"""Checks the previous release's manual against the current code, without running its examples.

The other tests with the fixture `previous` or `edition` run the examples, and validate the resources and Helm values.
A code block that no test runs or checks needs a reason in the tables below.
"""

import ast
import os
import re
from collections import Counter
from collections.abc import Callable, Iterator
from itertools import groupby
from pathlib import Path
from unittest import mock

import pytest
import typer
from tests.support.manual import CURRENT, Edition, sections
from tests.support.previous_manual import kubernetes_examples
from tests.support.previous_manual.shell_commands import commands
from tests.support.previous_manual.upgrade_steps import Step
from tools.generators.metrics import declared_metrics

from oarlock.api.metrics.etcd import ETCD_METRICS
from oarlock.cli.app import build_app
from oarlock_kubectl.app import app as kubectl_app
from oarlock_operator import names, settings

pytestmark = pytest.mark.slow

# `sh`, `console` and `ini` have commands. test_previous_examples.py accounts for `python`, and kubernetes_examples.py
# accounts for `yaml`.
CHECKED_LANGUAGES = {"sh", "console", "ini", "python", "yaml"}
UNCHECKED_LANGUAGES = {
    "text json": "These blocks show output or a format. A line with a prompt counts as a command.",
    "mermaid diff": "These blocks are illustrations.",
    "dockerfile": "These blocks need an image build. Only their variables are checked.",
    "haproxy nginx hcl java js": "These blocks are for other programs, which use plain HTTP or etcd's API.",
}
UNCHECKED_PROGRAMS = {
    "curl python uvicorn": "Other tests run most of these commands. The reference covers the routes of the rest.",
    "kubectl helm docker": "Only the parts that belong to Oarlock are checked: patches, values and inner commands.",
    "etcdctl etcdutl kube-apiserver juicefs java node": "These programs use etcd's API, which the tier `etcd` tests.",
    "make pip python3 mvn npm": "These programs build or install something.",
    "gunicorn velero systemctl journalctl useradd ssh scp openssl issue dig iostat jq": "These are other programs.",
    ". base64 cat cd chmod cp date du echo export for grep gunzip gzip head install kill mkdir mv od rm sed set sh "
    "sleep sync tar tr wait": "These are the shell's own commands and utilities.",
}
UNCHECKED_FILES = {
    "argocd-health.yaml": "Argo CD runs it. The fields that it reads are in the reference.",
    "etcd": "These programs use etcd's API, which the tier `etcd` tests.",
}
# The pages set these variables once, and omit the corresponding options afterward.
VARIABLES = {
    "OARLOCK_TOKEN_FILE": "token",
    "OARLOCK_CLUSTER_TOKEN_FILE": "token",
    "OARLOCK_DATA_DIR": "data",
    "OARLOCK_ARCHIVE": "archive",
}
# The parser rejects these names, and requires these directories to exist.
PLACEHOLDERS = {"NAME": "name", "BACKUP": "backup", "/var/lib/oarlock": ".", "quarantine-1": "."}

Parse = Callable[[list[str]], str]


def words_in(table: dict[str, str]) -> set[str]:
    return set(" ".join(table).split())


def is_ours(words: list[str]) -> bool:
    return words[0] == "oarlock" or words[:2] == ["kubectl", "raft"]


def leaves(command: object) -> list:
    children = getattr(command, "commands", {}).values()
    return [leaf for child in children for leaf in leaves(child)] or [command]


@pytest.fixture
def usage_error() -> Parse:
    """Returns a function that parses a command line without running it, and returns its error or an empty string."""
    oarlock, kubectl = (typer.main.get_command(app) for app in (build_app(), kubectl_app))
    for command in (*leaves(oarlock), *leaves(kubectl)):
        command.callback = dict

    def parse(words: list[str]) -> str:
        root, arguments = (oarlock, words[1:]) if words[0] == "oarlock" else (kubectl, words[2:])
        filled = [PLACEHOLDERS.get(word, word) for word in arguments if word != "..."]
        try:
            with mock.patch.dict(os.environ, VARIABLES):  # This also undoes what an option exports.
                result = root.main(filled, words[0], standalone_mode=False)
        except typer.TyperException as error:
            return error.format_message()
        return f"exit code {result}" if isinstance(result, int) and result else ""

    return parse


def shown(edition: Edition, pattern: str) -> set[str]:
    """Returns the matches in the pages, the examples and the manifests."""
    files = [*edition.pages(), *edition.root.glob("examples/**/*.y*ml"), *edition.root.glob("manifests/**/*.yaml")]
    return {name for file in files for name in re.findall(pattern, file.read_text())}


def test_every_block_program_and_file_is_checked_or_has_a_reason(previous: Edition) -> None:
    blocks = list(previous.blocks())
    assert 2 * len(blocks) == sum(page.read_text().count("```") for page in previous.pages())
    assert {block.language for block in blocks} == CHECKED_LANGUAGES | words_in(UNCHECKED_LANGUAGES)
    assert {words[0] for _, words in commands(previous) if not is_ours(words)} == words_in(UNCHECKED_PROGRAMS)
    with_yaml = {block.section for block in blocks if block.language == "yaml"}
    assert with_yaml >= kubernetes_examples.FOREIGN_SECTIONS | kubernetes_examples.SCHEDULE_SECTIONS
    # test_examples.py runs the Python programs, and test_compose.py runs the Compose file.
    files = {file.name for file in (previous.root / "examples").iterdir() if file.suffix != ".py"}
    assert files - {"compose", "__pycache__"} == words_in(UNCHECKED_FILES)


def test_every_command_line_parses(previous: Edition, usage_error: Parse) -> None:
    assert all(map(usage_error, (["oarlock", "get", "--json"], ["kubectl", "raft", "status", "--unheard-of"])))
    lines = [(block, words) for block, words in commands(previous) if is_ours(words)]
    assert len(lines) > 250
    assert [(block.section, *words, error) for block, words in lines if (error := usage_error(words))] == []


def test_every_option_in_the_reference_exists(previous: Edition, usage_error: Parse) -> None:
    assert "No such option" in usage_error(["oarlock", "get", "--unheard-of=1"])
    lines = [
        [
            *(program if title == "Global options" else title).split(),
            f"{option}=1" if option.startswith("--") else option,
        ]
        for program in ("oarlock", "kubectl raft")
        for title, text in sections(previous.page(f"reference/{program.replace(' ', '-')}-command.md")).items()
        for cell in re.findall(r"^\| `(-[^`]+)`", text, re.MULTILINE)
        for option in re.findall(r"(?<!\S)-[\w-]+", cell)
    ]
    assert len(lines) > 400
    assert [words for words in lines if "No such" in usage_error(words)] == []


def test_every_variable_exists(previous: Edition) -> None:
    pattern = r"\bOARLOCK_[A-Z0-9_]*[A-Z0-9]\b"
    known = {settings.PREFIX + name.upper() for name in settings.Settings.model_fields}
    for command in leaves(typer.main.get_command(build_app())):
        known.update(re.findall(pattern, str([parameter.envvar for parameter in command.params])))
    for file in (*CURRENT.root.glob("node/**/*.py"), *CURRENT.root.glob("operator/**/*.py")):
        known.update(re.findall(f'"({pattern})"', file.read_text()))
    variables = shown(previous, pattern)
    assert len(variables) > 50
    assert variables - known == set()


def test_every_metric_exists(previous: Edition) -> None:
    known = {metric.name for metric in (*ETCD_METRICS, *(metric for _, metric in declared_metrics()))}
    known |= {name + suffix for name in known for suffix in ("_bucket", "_sum", "_count")}
    tables = previous.page("reference/metrics.md") + previous.page("reference/etcd.md")
    metrics = shown(previous, r"\boarlock_[a-z0-9_]*[a-z0-9]\b") - {"oarlock_operator", "oarlock_kubectl"}
    metrics |= set(re.findall(r"\n\| `((?:etcd|grpc|process)_\w+)` \|", tables))
    assert len(metrics) > 100
    assert metrics - known == set()


def test_every_annotation_and_label_exists(previous: Edition) -> None:
    known = re.findall(r"oarlock\.dev/[\w-]+", str([value for name, value in vars(names).items() if name.isupper()]))
    keys = shown(previous, r"oarlock\.dev/[\w-]+")
    assert len(keys) > 10
    assert keys - set(known) == set()


@pytest.mark.parametrize("page", ["custom-resources.md", "helm-values.md", "http-api.md"])
def test_every_field_value_and_route_in_the_reference_exists(previous: Edition, page: str) -> None:
    """`make check` ensures that the current tables match the code."""

    def rows(edition: Edition) -> set[tuple[str, str]]:
        tables = re.findall(r"<!-- generated: (\w+) -->(.*?)<!-- end", edition.page(f"reference/{page}"), re.DOTALL)
        return {(table, name) for table, text in tables for name in re.findall(r"\n\| `([^`]+)`", text)}

    assert len(rows(previous)) > 30
    assert rows(previous) - rows(CURRENT) == set()


def declarations(edition: Edition) -> Iterator[tuple[str, str]]:
    """Yields the name and the declaration of each entry in the Python reference. Both clients have a `Lock`.

    Any further block of an entry is a fragment that illustrates the declaration, and is not checked.
    """
    seen = Counter[str]()
    for name, blocks in groupby(edition.blocks("reference/python-api.md"), lambda block: block.heading):
        seen[name] += 1
        yield f"{name} ({seen[name]})", next(blocks).text.strip()


def uses(declaration: str) -> tuple[set[str], set[str]]:
    """Returns the ways in which a program can use a declared name, and the arguments that it must pass."""
    if not re.match(r"(class|def|async def) \w+\(", declaration):
        return set(re.findall(r"(\w+): ", declaration)), set()  # A property, or the fields of a record.
    (function,) = ast.parse(re.sub("^class", "def", declaration) + ": ...").body
    given = function.args
    positional = [*given.posonlyargs, *given.args]
    defaults = dict(zip(reversed(positional), reversed(given.defaults), strict=False))
    defaults |= {one: default for one, default in zip(given.kwonlyargs, given.kw_defaults, strict=True) if default}
    found = {type(function).__name__, *["*"] * bool(given.vararg), *["**"] * bool(given.kwarg)}
    found |= {f"{one.arg} at position {position}" for position, one in enumerate(positional)}
    found |= {f"{one.arg} by name" for one in (*given.args, *given.kwonlyargs)}
    found |= {f"{one.arg}={ast.unparse(default)}" for one, default in defaults.items()}
    return found, {one.arg for one in (*positional, *given.kwonlyargs) if one not in defaults}


def test_every_python_declaration_accepts_the_same_calls(previous: Edition) -> None:
    """`make check` ensures that the current reference matches the code."""
    before, now = ({name: uses(text) for name, text in declarations(one)} for one in (previous, CURRENT))
    assert len(before) > 200
    assert before.keys() - now.keys() == set()
    lost = {name: (old - now[name][0]) | (now[name][1] - required) for name, (old, required) in before.items()}
    assert {name: differences for name, differences in lost.items() if differences} == {}


def test_upgrade_step_needs_its_sentence_and_its_example(tmp_path: Path) -> None:
    (page := tmp_path / "page.md").write_text("oarlock get a --old\n")
    step = Step(files="*.md", old="--old", new="--new", changelog="Replace `--old` with `--new`.")
    with pytest.raises(AssertionError, match="does not have the sentence"):
        step.apply(tmp_path, "* Nothing has changed.\n")
    step.apply(tmp_path, "* Replace `--old`\n  with `--new`.\n")
    assert page.read_text() == "oarlock get a --new\n"
    with pytest.raises(AssertionError, match="changes nothing"):
        step.apply(tmp_path, step.changelog)
