"""Holds the messages of proto/snapshotpb.proto. The stub beside this file lists them."""

from oarlock.etcd_messages.pool import definitions

globals().update(definitions("snapshotpb.proto"))
