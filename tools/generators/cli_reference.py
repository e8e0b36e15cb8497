"""Generates the reference pages of `oarlock` and `kubectl raft` from the commands' own help texts."""

import re
from collections.abc import Iterator
from typing import Any

import typer
from tools.generators.markdown import GENERATED, cell, escape, table

from oarlock.cli.app import build_app
from oarlock.cli.help_page import DURATION_FORMS
from oarlock_kubectl.app import app as kubectl_app

KUBECTL_ERRORS = {
    "not_found": "The RaftCluster, or the RaftBackup to restore, does not exist.",
    "forbidden": "You lack the Kubernetes permission that the message names.",
    "not_installed": "The CRDs are missing, or a listing did not find the operator and needs `--operator-image`.",
    "no_kubectl": "`kubectl` is not on the `PATH`, or cannot be run.",
    "kubectl_failed": "A `kubectl` call failed for a different reason.",
    "no_answer": "A `kubectl` call or the wait for a backup timed out. The backup continues.",
    "timeout": "The command stopped waiting. A recovery or restore that the operator has started continues.",
    "declined": "You answered no at the prompt.",
    "no_leader": "`transfer` needs a leader, and the cluster has none.",
    "unknown_member": "The Pod given to `transfer` is not a voter.",
    "not_needed": "The cluster does not need `recover` or `detach`, or it is paused.",
    "recovered": "It is too late for `recover --cancel`, because the new cluster exists.",
    "backup_failed": "The backup failed. `restore` also backs up a serving cluster before it replaces that cluster.",
    "no_backup": "No usable backup was found.",
    "ambiguous": "`--latest` found backups of different clusters with the same name. The message lists them.",
    "in_the_way": "The existing cluster or volumes were kept, for example because the backup may be incomplete.",
    "broken_off": "An earlier restore under this name was interrupted. The message explains how to continue.",
    "not_restorable": "The requested point of the archive cannot be restored. Nothing was deleted.",
    "restore_failed": "The restore failed.",
    "storage_failed": "The bucket or PVC could not be read.",
    "listing_failed": "The Pod that lists the backups failed, or returned an incomplete list.",
}


def oarlock_page() -> str:
    guides = "For walkthroughs, see [Use the command line](../use/command-line.md) and [Run on hosts](../run/hosts.md)."
    return page("oarlock", build_app(), guides)


def kubectl_page() -> str:
    guide = "For examples and permissions, see [Manage a cluster on Kubernetes](../run/kubernetes-tasks.md)."
    codes = table(("Code", "Meaning"), ((f"`{code}`", meaning) for code, meaning in KUBECTL_ERRORS.items()))
    errors = (
        "## Error codes\n\nThe exit codes and the JSON error format are those of the "
        f"[`oarlock` command](../use/command-line.md). An error's `code` can also have these values:\n\n{codes}\n"
    )
    return f"{page('kubectl raft', kubectl_app, guide)}\n{errors}"


def page(program: str, app: typer.Typer, introduction: str) -> str:
    root = typer.main.get_command(app)
    commands = dict(_leaves(program, root))
    index = table(
        ("Command", "Purpose"),
        ((f"[`{name}`](#{name.replace(' ', '-')})", cell(_summary(command))) for name, command in commands.items()),
    )
    head = f"This page lists every command and option of `{program}`. `--help` prints the same text. {introduction}"
    names = ", ".join(f"`{name}`" for name in root.connection_options)  # type: ignore[attr-defined]
    head += f"\n\nThe connection options ({names}) may stand before or after the command's name. {DURATION_FORMS}" + (
        ", unless the option's name ends in `-ms`." if program == "oarlock" else "."
    )
    sections = [_section(name, command) for name, command in commands.items()]
    if options := _options(program, root):
        sections.insert(0, f"## Global options\n\n{options}")
    return "\n\n".join((GENERATED, f"# {program} command reference", head, index, *sections)) + "\n"


def _leaves(name: str, command: Any) -> Iterator[tuple[str, Any]]:
    """Yields each visible command below a group, with its full name."""
    if not hasattr(command, "commands"):
        yield name, command
        return
    for word, child in command.commands.items():
        if not child.hidden:
            yield from _leaves(f"{name} {word}", child)


def _summary(command: Any) -> str:
    """Returns the first sentence of a command's help text."""
    return re.split(r"(?<=\.)\s", command.help, maxsplit=1)[0]


def _section(name: str, command: Any) -> str:
    usage = " ".join((name, *command.collect_usage_pieces(command.context_class(command))))
    parts = [f"## {name}", f"```text\n{usage}\n```", *_paragraphs(command.help), _options(name, command)]
    return "\n\n".join(part for part in parts if part)


def _options(name: str, command: Any) -> str:
    """Returns the table of a command's arguments and options, or an empty string if it has none."""
    context = command.context_class(command)
    rows = [_row(name, *record) for parameter in command.params if (record := parameter.get_help_record(context))]
    return table(("Argument or option", "Description"), rows) if rows else ""


def _paragraphs(text: str) -> list[str]:
    """Converts a help text to Markdown. Consecutive indented paragraphs are examples, and become one code block."""
    parts: list[str] = []
    for paragraph in text.split("\n\n"):
        if not paragraph.startswith("  "):
            parts.append(escape(" ".join(paragraph.split())))
            continue
        example = re.sub(r"^  ", "", paragraph, flags=re.MULTILINE).replace("\n  ", " \\\n  ")
        if parts and parts[-1].endswith("```"):
            parts[-1] = f"{parts[-1].removesuffix('```')}{example}\n```"
        else:
            parts.append(f"```sh\n{example}\n```")
    return parts


def _row(command: str, signature: str, help_: str) -> tuple[str, str]:
    """Converts a help record. Typer appends notes such as `[env var: X; default: Y]` to the description."""
    description, notes = re.fullmatch(r"(?s)(.*?)(?:(?:^|  )\[([^\n]*)\])?", help_).groups("")  # type: ignore[union-attr]
    if not description:
        raise ValueError(f"`{command}` has no help text for {signature}")
    sentences = [description, *(_note(note) for note in re.split(r"; (?![^(]*\))", notes) if note)]
    return " or ".join(f"`{part}`" for part in signature.split("|")), cell(" ".join(sentences))


def _note(note: str) -> str:
    label, _, value = note.partition(": ")
    if label == "env var":
        return f"Environment variable: `{value}`."
    if label == "default":
        return f"Default: {value[1:-1]}." if value.startswith("(") else f"Default: `{value}`."
    return "Required." if note == "required" else f"Range: `{note}`."
