# Container image of the operator. The backup and restore Jobs also run this image.
image:
  # Image repository, without a tag. If empty, a new installation uses localhost/oarlock/operator, and `helm upgrade`
  # keeps the installed repository.
  repository: ""
  # Image tag. Defaults to the chart's appVersion.
  tag: ""
  # Image digest, in the form `sha256:...`. If set, it is used instead of the tag.
  digest: ""
  # Image pull policy: Always, IfNotPresent or Never.
  pullPolicy: IfNotPresent
  # Secrets for pulling the image, in the form `[{name: my-secret}]`.
  pullSecrets: []

# Default container image of the members, for RaftClusters that do not set spec.image.
nodeImage:
  # Image repository, without a tag. If empty, a new installation uses localhost/oarlock/node, and `helm upgrade`
  # keeps the installed repository.
  repository: ""
  # Image tag. Defaults to the chart's appVersion.
  tag: ""

crds:
  # Whether to install the CustomResourceDefinitions. Set it to false if another release or `kubectl apply` manages
  # them.
  install: true

# Number of operator Pods. With more than one, the Pods elect a leader, are spread across Nodes and zones, get a
# PodDisruptionBudget, and are updated one at a time.
replicas: 1

# Namespaces that the operator manages. The operator gets a Role in each of them instead of a ClusterRole. If this list
# and watchNamespace are both empty, the operator manages all namespaces.
watchNamespaces: []
# A single namespace that the operator manages, in addition to those in watchNamespaces.
watchNamespace: ""

rbac:
  # Whether the operator may read Nodes and PersistentVolumes, which are cluster-scoped. This permission lets the
  # operator detect that an unresponsive member's disk was lost together with its Node. If false, you must report such a
  # loss yourself with the oarlock.dev/replace annotation.
  readNodes: true
  # Whether the operator may list and watch Secrets. It requests only their metadata, but Kubernetes has no separate
  # permission for that. If false, the operator instead reads each Secret that it uses twice a minute.
  watchSecrets: true
  # When to grant `delete` on Secrets, ConfigMaps and Leases. On OpenShift, the operator needs this
  # permission to change the owner of these objects, which it does when it adopts restored or orphaned objects. With
  # Auto, the permission is granted if Helm detects OpenShift. With Always, it is granted unconditionally. With Never,
  # it is not granted.
  changeOwners: Auto

log:
  # Log format of the operator: json or console.
  format: json
  # Log level of the operator: DEBUG, INFO, WARNING or ERROR.
  level: INFO

serviceAccount:
  # Name of the operator's ServiceAccount. Defaults to the name of the operator's Deployment.
  name: ""
  # Annotations for the operator's ServiceAccount.
  annotations: {}

# Compute resources of the operator's container.
resources:
  requests:
    cpu: 50m
    memory: 128Mi
  limits:
    memory: 512Mi

metrics:
  # Whether to add the annotations prometheus.io/scrape, prometheus.io/port and prometheus.io/path to the operator's
  # Pod. The members' Pods always have these annotations.
  scrapeAnnotations: true
  # When to create a ServiceMonitor for the operator: Auto, Always or Never. With Auto, the ServiceMonitor is created if
  # the API server serves monitoring.coreos.com/v1. Use Always if Helm cannot detect that API, as with `helm template`.
  serviceMonitor: Auto
  # When to create a PodMonitor for the members of all managed RaftClusters: Auto, Always or Never, as for
  # metrics.serviceMonitor.
  podMonitor: Auto
  # When to create a PrometheusRule with the alerts for the members and the operator: Auto, Always or Never, as for
  # metrics.serviceMonitor.
  alerts: Auto
  # URL of the runbook that the alerts link to. Set it to an address at which your engineers can open docs/runbook.md.
  runbook: docs/runbook.md
  # Additional labels for the ServiceMonitor, PodMonitor and PrometheusRule. Set them if your Prometheus selects these
  # objects by label.
  monitorLabels: {}

dashboard:
  # Whether to create a ConfigMap with the Grafana dashboard, which Grafana's sidecar can load.
  configMap: true
  # Labels for the dashboard's ConfigMap. They must match the label selector of Grafana's sidecar.
  labels:
    grafana_dashboard: "1"
  # Annotations for the dashboard's ConfigMap, such as grafana_folder.
  annotations: {}

# Labels for every object of this release, including the operator's Pod and the Lease of its leader election. The
# clusters do not inherit them.
commonLabels: {}
# Annotations for the same objects as commonLabels.
commonAnnotations: {}
# Additional annotations for the operator's Pod.
podAnnotations: {}
# Additional labels for the operator's Pod.
podLabels: {}
# Security context of the operator's Pod and of the `helm test` Pod. If empty, the Pods use runAsNonRoot and the
# RuntimeDefault seccomp profile. The image or OpenShift then determines the user ID.
podSecurityContext: {}
# Labels that a Node must have to run the operator.
nodeSelector: {}
# Additional tolerations for the operator's Pod. The Pod always tolerates an unreachable or unready Node for 20 seconds.
tolerations: []
# Affinity rules of the operator's Pod.
affinity: {}
# Name of the PriorityClass for the operator's Pod.
priorityClassName: ""
