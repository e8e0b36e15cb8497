apiVersion: v2
name: oarlock-operator
description: Installs the Oarlock operator, which runs linearizable and durable key-value stores on Kubernetes.
type: application
version: 0.8.0
appVersion: 0.8.0
kubeVersion: ">=1.30.0-0"
keywords: [raft, consensus, key-value, operator]
annotations:
  artifacthub.io/license: Apache-2.0
