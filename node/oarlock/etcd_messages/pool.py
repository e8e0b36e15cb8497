"""Loads the descriptors into a private pool, and builds the message classes from them.

Generated `_pb2` modules would register etcd's names in protobuf's default pool, where they conflict with any etcd
client in the same process. They would also tie Oarlock to the protobuf version that generated them.
"""

from importlib.resources import files

from google.protobuf.descriptor import FieldDescriptor, FileDescriptor
from google.protobuf.descriptor_pb2 import FileDescriptorSet
from google.protobuf.descriptor_pool import DescriptorPool
from google.protobuf.internal.enum_type_wrapper import EnumTypeWrapper
from google.protobuf.message_factory import GetMessageClass

POOL = DescriptorPool()


def _load() -> tuple[FileDescriptor, ...]:
    serialized = files("oarlock.etcd_messages").joinpath("descriptors.binpb").read_bytes()
    protos = FileDescriptorSet.FromString(serialized).file
    for proto in protos:
        POOL.AddSerializedFile(proto.SerializeToString())
    return tuple(POOL.FindFileByName(proto.name) for proto in protos)


FILES = _load()


def definitions(file_name: str) -> dict[str, object]:
    """Returns the message classes, enums and enum values that a `.proto` file defines at its top level."""
    file = POOL.FindFileByName(file_name)
    found: dict[str, object] = {"DESCRIPTOR": file}
    found.update((name, GetMessageClass(message)) for name, message in file.message_types_by_name.items())
    for name, enum in file.enum_types_by_name.items():
        found[name] = EnumTypeWrapper(enum)
        found.update((value.name, value.number) for value in enum.values)
    return found


def is_repeated(field: FieldDescriptor) -> bool:
    """Returns True for a repeated field. This function works with every supported version of protobuf.

    Version 6 added the attribute `is_repeated`, and version 7 removed the older attribute `label`.
    """
    repeated: bool | None = getattr(field, "is_repeated", None)
    return getattr(field, "label", None) == field.LABEL_REPEATED if repeated is None else repeated
