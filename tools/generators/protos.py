"""Compiles the `.proto` files of etcd's API into a descriptor set, and writes type stubs for their messages.

The stubs do not come from protoc, because its stubs fail strict mypy and change with its version.
"""

import subprocess
import sys
import tempfile
from collections.abc import Iterator, Sequence
from functools import cache
from pathlib import Path

from google.protobuf.descriptor_pb2 import DescriptorProto, EnumDescriptorProto, FileDescriptorSet
from google.protobuf.descriptor_pb2 import FieldDescriptorProto as Field

PACKAGE = Path(__file__).resolve().parents[2] / "node/oarlock/etcd_messages"
SOURCES = sorted((PACKAGE / "proto").glob("*.proto"))
SCALARS = {Field.TYPE_BOOL: "bool", Field.TYPE_BYTES: "bytes", Field.TYPE_STRING: "str"}
IMPORTS = """\
from collections.abc import Iterable, Mapping
from typing import Final

from google.protobuf.descriptor import FileDescriptor
from google.protobuf.internal.containers import (
    MessageMap,
    RepeatedCompositeFieldContainer,
    RepeatedScalarFieldContainer,
)
from google.protobuf.message import Message
"""


def compile_files(files: Sequence[str], include: Sequence[Path]) -> bytes:
    """Returns the serialized descriptor set of the files and their imports, with each file after its imports."""
    with tempfile.TemporaryDirectory() as directory:
        output = Path(directory, "descriptors")
        options = [*(f"-I{path}" for path in include), "--include_imports", f"--descriptor_set_out={output}"]
        subprocess.run([sys.executable, "-m", "grpc_tools.protoc", *options, *files], check=True)
        return output.read_bytes()


@cache
def descriptors() -> bytes:
    """Returns the content of descriptors.binpb."""
    return compile_files([source.name for source in SOURCES], [PACKAGE / "proto"])


def stub(source: Path) -> str:
    """Returns the type stub of the module for one `.proto` file."""
    (file,) = (file for file in FileDescriptorSet.FromString(descriptors()).file if file.name == source.name)
    lines = [f"# Generated from proto/{source.name} by tools/render.py. Do not edit.", "", IMPORTS]
    lines += [f"from oarlock.etcd_messages import {Path(name).stem}" for name in file.dependency]
    lines += ["", "DESCRIPTOR: FileDescriptor", ""]
    for enum in file.enum_type:
        lines += [*_enum(enum), ""]
    for message in file.message_type:
        lines += [f"class {message.name}(Message):", *(f"    {line}" for line in _body(message, file.package)), ""]
    return "\n".join(lines)


def _enum(enum: EnumDescriptorProto) -> Iterator[str]:
    """Yields the stub of an enum. Its values are also attributes of the enclosing message or module."""
    values = [f"{value.name}: Final = {value.number}" for value in enum.value]
    yield f"class {enum.name}:"
    yield from (f"    {value}" for value in values)
    for signature in ("Name(number: int) -> str", "Value(name: str) -> int", "values() -> list[int]"):
        yield "    @staticmethod"
        yield f"    def {signature}: ..."
    yield from values


def _body(message: DescriptorProto, package: str) -> Iterator[str]:
    for enum in message.enum_type:
        yield from _enum(enum)
    parameters = []
    for field in message.field:
        attribute, parameter = _types(field, message, package)
        parameters.append(f"    {field.name}: {parameter} | None = ...,")
        if field.label == Field.LABEL_REPEATED or field.type == Field.TYPE_MESSAGE:
            # Protobuf does not allow assignment to these fields.
            yield "@property"
            yield f"def {field.name}(self) -> {attribute}: ..."
        else:
            yield f"{field.name}: {attribute}"
    if parameters:
        yield from ("def __init__(", "    self,", "    *,", *parameters, ") -> None: ...")
    else:
        yield "def __init__(self) -> None: ..."


def _types(field: Field, message: DescriptorProto, package: str) -> tuple[str, str]:
    """Returns the type of a field as an attribute, and its type as a parameter of the constructor."""
    for entry in message.nested_type:
        if entry.options.map_entry and field.type_name.endswith(f".{entry.name}"):
            pair = ", ".join(_item(part, package) for part in entry.field)
            return f"MessageMap[{pair}]", f"Mapping[{pair}]"
    item = _item(field, package)
    if field.label != Field.LABEL_REPEATED:
        return item, item
    kind = "Composite" if field.type == Field.TYPE_MESSAGE else "Scalar"
    return f"Repeated{kind}FieldContainer[{item}]", f"Iterable[{item}]"


def _item(field: Field, package: str) -> str:
    if field.type == Field.TYPE_MESSAGE:
        return field.type_name.removeprefix(f".{package}").removeprefix(".")
    return SCALARS.get(field.type, "int")
