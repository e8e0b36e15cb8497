"""Finds the commands in the manual's code blocks, without running them.

Variables are not expanded. The command in `$(...)` counts as a command of its own, and its output is taken to be `1`.
"""

import re
import shlex
from collections.abc import Iterator
from itertools import dropwhile, groupby

from tests.support.manual import Block, Edition

HERE_DOCUMENT = re.compile(r"<<'?END'?\n(.*?)^END$", re.MULTILINE | re.DOTALL)
_SUBSTITUTION = re.compile(r"\$\(([^()]*)\)")
_PREFIX = re.compile(r"\w+=.*|do|done|until|sudo")  # These words can precede the name of a program.


def commands(edition: Edition) -> Iterator[tuple[Block, list[str]]]:
    """Yields the words of every command, including the commands that run in a container."""
    for block in edition.blocks():
        for words in split(script(block)):
            yield block, words
            if inner := _in_container(words):
                yield block, inner


def script(block: Block) -> str:
    """Returns the commands of a shell script, a transcript or a systemd unit. Other blocks have none."""
    if block.language == "sh":
        return block.text
    return "\n".join(re.findall(r"^(?:\$ |ExecStart=)(.*)", block.text, re.MULTILINE))


def split(text: str) -> Iterator[list[str]]:
    """Yields the words of each simple command, without assignments, redirections and the program's directory."""
    text = HERE_DOCUMENT.sub("", text).replace("\\\n", "")
    for line in (*_SUBSTITUTION.findall(text), *_SUBSTITUTION.sub("1", text).splitlines()):
        lexer = shlex.shlex(line, posix=True, punctuation_chars=True)
        lexer.whitespace_split = True
        for is_separator, group in groupby(lexer, lambda word: word in ("|", "||", "&", "&&", ";")):
            words = list(dropwhile(_PREFIX.fullmatch, group))
            for index in reversed([index for index, word in enumerate(words) if word in ("<", ">", ">>")]):
                del words[index : index + 2]
            if words and not is_separator:
                yield [words[0].rpartition("/")[2], *words[1:]]


def _in_container(words: list[str]) -> list[str]:
    match words:
        case ["kubectl", "exec", *_]:
            return words[words.index("--") + 1 :]
        case ["docker", "exec", _, *inner] | ["docker", "compose", "exec", _, *inner]:
            return inner
        case ["docker", "run", *_]:
            return ["oarlock", *list(dropwhile(lambda word: "oarlock/node:" not in word, words))[1:]]
    return []
