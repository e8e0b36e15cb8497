# The operator's own image.
image:
  # Where it is, without a tag.
  repository: oarlock/operator
  # The chart's appVersion when empty.
  tag: ""
  # Wins over the tag when set: sha256:...
  digest: ""
  # Always, IfNotPresent or Never.
  pullPolicy: IfNotPresent
  # Secrets to pull it with: [{name: ...}].
  pullSecrets: []

# Image of the members of a RaftCluster that names none.
nodeImage:
  # Where it is, without a tag.
  repository: oarlock/node
  # The chart's appVersion when empty.
  tag: ""

crds:
  # Off, when another release or `kubectl apply` owns the CustomResourceDefinitions.
  install: true

# Manage the RaftClusters of this namespace alone, with rights in it alone. Empty: of all namespaces.
watchNamespace: ""

rbac:
  # Let the operator read Nodes and PersistentVolumes, which belong to no namespace: so it finds out by itself that the
  # disk of a silent member went with its Node. Off, a person must say so (annotation oarlock.dev/replace).
  readNodes: true
  # Grant `delete` on Secrets, ConfigMaps, NetworkPolicies and Leases, which OpenShift requires before the operator can
  # adopt restored or orphaned objects. Auto: on OpenShift. Always: also where Helm cannot detect it. Never: nowhere.
  changeOwners: Auto

log:
  # json or console.
  format: json
  # DEBUG, INFO, WARNING or ERROR.
  level: INFO

serviceAccount:
  # The release's full name when empty.
  name: ""
  # Of the account.
  annotations: {}

# Compute resources of the operator's container.
resources:
  requests:
    cpu: 50m
    memory: 128Mi
  limits:
    memory: 512Mi

metrics:
  # Annotations prometheus.io/scrape, port and path on the operator's pod. Members always carry theirs.
  scrapeAnnotations: true
  # A ServiceMonitor for the operator. Auto: if the cluster serves monitoring.coreos.com/v1. Always: also where Helm
  # cannot know that (helm template). Never: none.
  serviceMonitor: Auto
  # A PodMonitor for the members of every RaftCluster that this operator manages; values as above.
  podMonitor: Auto
  # A PrometheusRule with the alerts about members and operator; values as above.
  alerts: Auto
  # The page that each alert links to: its URL, where your engineers can open docs/runbook.md.
  runbook: docs/runbook.md
  # Labels of the monitors and the PrometheusRule, where Prometheus selects them by label.
  monitorLabels: {}

dashboard:
  # A ConfigMap with the Grafana dashboard, for Grafana's sidecar.
  configMap: true
  # The labels that the sidecar looks for.
  labels:
    grafana_dashboard: "1"
  # Of the ConfigMap, such as grafana_folder.
  annotations: {}

# More annotations of the operator's pod.
podAnnotations: {}
# More labels of the operator's pod.
podLabels: {}
# Security context of the operator's pod and of its test. When empty: runAsNonRoot and the default seccomp profile, with
# the user that the image or OpenShift chooses.
podSecurityContext: {}
# Nodes that the operator may run on.
nodeSelector: {}
# Taints that it tolerates, besides 20 s of an unreachable node.
tolerations: []
# Affinity of the operator's pod.
affinity: {}
# PriorityClass of the operator's pod.
priorityClassName: ""
