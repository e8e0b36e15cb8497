"""Holds the messages of proto/v3electionpb.proto. The stub beside this file lists them."""

from oarlock.etcd_messages.pool import definitions

globals().update(definitions("v3electionpb.proto"))
