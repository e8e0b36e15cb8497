"""Compares Oarlock's `.proto` files and gateway routes with the descriptors that are compiled into etcd and gRPC."""

import ast
import gzip
import re
from collections.abc import Iterable, Iterator
from pathlib import Path
from typing import Any

import pytest
from google.protobuf.descriptor_pb2 import FileDescriptorProto
from tools.checks.conform import ROOT
from tools.programs.go_build import go

from oarlock.api.etcd.gateway.routes import ROUTES
from oarlock.etcd_messages import FILES

GENERATED_FILES = {
    "go.etcd.io/etcd/api/v3": ("etcdserverpb/rpc.pb.go", "mvccpb/kv.pb.go", "authpb/auth.pb.go"),
    "go.etcd.io/etcd/server/v3": (
        "etcdserver/api/v3lock/v3lockpb/v3lock.pb.go",
        "etcdserver/api/v3election/v3electionpb/v3election.pb.go",
    ),
    "google.golang.org/grpc": ("health/grpc_health_v1/health.pb.go",),
}

INTERNAL_MESSAGES = {
    "etcdserverpb.LeaseCheckpoint",
    "etcdserverpb.LeaseCheckpointRequest",
    "etcdserverpb.LeaseCheckpointResponse",
    "etcdserverpb.DowngradeVersionTestRequest",
}
"""No method uses these messages, so Oarlock omits them."""


def embedded_descriptor(source: str) -> FileDescriptorProto:
    """Extracts the descriptor from generated Go code, where it is either a gzipped byte array or a string."""
    if array := re.search(r"bytes of a gzipped FileDescriptorProto\n(.*?)\}", source, re.DOTALL):
        return FileDescriptorProto.FromString(gzip.decompress(bytes.fromhex(re.sub("0x|,", "", array[1]))))
    literal = re.search(r'_rawDesc = "" \+\n(.*?)\n\n', source, re.DOTALL)
    assert literal is not None
    lines = [line.strip().removesuffix(" +") for line in literal[1].splitlines()]
    return FileDescriptorProto.FromString(b"".join(ast.literal_eval(f"b{line}") for line in lines))


@pytest.fixture(scope="module")
def originals() -> list[FileDescriptorProto]:
    files, server = [], ROOT / "tools/kube/server"
    for module, names in GENERATED_FILES.items():
        go("mod", "download", module, cwd=server)
        directory = Path(go("list", "-m", "-f", "{{.Dir}}", module, cwd=server).strip())
        files += [embedded_descriptor((directory / name).read_text()) for name in names]
    return files


def facts(files: Iterable[FileDescriptorProto]) -> set[tuple[Any, ...]]:
    """Returns everything that affects the wire format or JSON, as tuples that start with a qualified name."""
    found: set[tuple[Any, ...]] = set()
    for file in files:
        found |= {(file.package, file.syntax), *definitions(file.package, file.message_type, file.enum_type)}
        for service in file.service:
            for method in service.method:
                streams = method.client_streaming, method.server_streaming
                found.add(
                    (f"{file.package}.{service.name}", method.name, method.input_type, method.output_type, *streams)
                )
    return found


def definitions(scope: str, messages: Iterable[Any], enums: Iterable[Any]) -> Iterator[tuple[Any, ...]]:
    for enum in enums:
        yield from ((f"{scope}.{enum.name}", value.name, value.number) for value in enum.value)
    for message in messages:
        name = f"{scope}.{message.name}"
        yield name, message.options.map_entry
        for field in message.field:
            oneof = message.oneof_decl[field.oneof_index].name if field.HasField("oneof_index") else None
            yield name, field.name, field.json_name, field.number, field.label, field.type, field.type_name, oneof
        yield from definitions(name, message.nested_type, message.enum_type)


def test_messages_enums_and_methods_equal_the_originals(originals: list[FileDescriptorProto]) -> None:
    api_files = [file for file in FILES if file.package != "snapshotpb"]
    ours = facts(FileDescriptorProto.FromString(file.serialized_pb) for file in api_files)
    assert len(ours) > 400
    assert ours == {fact for fact in facts(originals) if fact[0] not in INTERNAL_MESSAGES}


def test_the_gateway_has_exactly_the_routes_of_etcd(originals: list[FileDescriptorProto]) -> None:
    expected = {
        prefix + path: f"/{file.package}.{service.name}/{method.name}"
        for file in originals
        for service in file.service
        for method in service.method
        for path in re.findall(rb"/v3/([a-z/-]+)", method.options.SerializeToString())
        for prefix in (b"/v3/", b"/v3beta/")
    }
    assert {path: route.method_path for path, route in ROUTES.items()} == expected
