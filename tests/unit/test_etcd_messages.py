"""Checks the private descriptor pool, and the limits of protobuf's parser."""

import subprocess
import sys

import pytest
from google.protobuf.message import DecodeError

from oarlock.etcd_messages import etcdserverpb as pb

HOST_PROGRAM = """
import sys
from google.protobuf import descriptor_pb2, descriptor_pool, message_factory

def register():
    file = descriptor_pb2.FileDescriptorProto(name="etcdserverpb.proto", package="etcdserverpb", syntax="proto3")
    file.message_type.add(name="PutRequest").field.add(name="other", number=1, type=9, label=1)
    descriptor_pool.Default().AddSerializedFile(file.SerializeToString())

if sys.argv[1] == "before":
    register()
import oarlock.api.client_port
from oarlock.etcd_messages import etcdserverpb
if sys.argv[1] == "after":
    register()
theirs = message_factory.GetMessageClass(descriptor_pool.Default().FindMessageTypeByName("etcdserverpb.PutRequest"))
print(theirs.FromString(etcdserverpb.PutRequest(key=b"a").SerializeToString()).other)
"""


@pytest.mark.slow
@pytest.mark.parametrize("order", ["before", "after"])
def test_a_host_program_can_register_the_same_names_in_the_default_pool(order: str) -> None:
    done = subprocess.run([sys.executable, "-c", HOST_PROGRAM, order], capture_output=True, text=True)
    assert (done.stdout, done.stderr) == ("a\n", "")


def nested_transaction(levels: int) -> bytes:
    outer = inner = pb.TxnRequest()
    for _ in range(levels - 1):
        inner = inner.success.add().request_txn
    inner.success.add().request_put.key = b"a"
    return outer.SerializeToString()


def test_protobuf_parses_fifty_levels_of_transactions_and_no_more() -> None:
    pb.TxnRequest.FromString(nested_transaction(50))
    with pytest.raises(DecodeError):
        pb.TxnRequest.FromString(nested_transaction(51))
