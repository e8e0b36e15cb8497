apiVersion: v2
name: oarlock-cluster
description: Creates an Oarlock cluster, a linearizable and durable key-value store. Requires the Oarlock operator.
type: application
version: 0.8.0
appVersion: 0.8.0
kubeVersion: ">=1.30.0-0"
keywords: [raft, consensus, key-value]
annotations:
  artifacthub.io/license: Apache-2.0
