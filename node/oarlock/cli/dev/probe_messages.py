"""Defines the JSON lines that `probe` writes and `inspection` reads."""

import msgspec

from oarlock.cli.dev.hints import Example


class SourceFile(msgspec.Struct, frozen=True, tag=True):
    """A source file that the user's state machine class depends on.

    `fingerprint` was taken before the file was imported, and is used to detect later changes to the file.
    """

    path: str
    fingerprint: str


class LoadedClass(msgspec.Struct, frozen=True, tag=True):
    """Describes the user's state machine class after it has been imported successfully."""

    name: str
    version: int
    schema: dict[str, str]
    examples: list[Example]


class LoadError(msgspec.Struct, frozen=True, tag=True):
    """Describes a failure to load the user's class, or an error in a module that is imported inside a function."""

    message: str


Message = SourceFile | LoadedClass | LoadError
