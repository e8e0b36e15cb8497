"""Holds the messages of proto/mvccpb.proto. The stub beside this file lists them."""

from oarlock.etcd_messages.pool import definitions

globals().update(definitions("mvccpb.proto"))
