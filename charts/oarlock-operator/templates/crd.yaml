{{- /* The CRDs are templates because Helm never upgrades the files in crds/. They are kept on uninstall, because
       deleting them would delete every cluster. */ -}}
{{- if .Values.crds.install }}
{{- $labels := include "oarlock-operator.labels" . | fromYaml }}
{{- $kept := dict "helm.sh/resource-policy" "keep" "argocd.argoproj.io/sync-options" "Prune=false,Delete=false" "kustomize.toolkit.fluxcd.io/prune" "disabled" }}
{{- range $kind := list "raftclusters" "raftusers" "raftbackups" "raftbackupschedules" }}
{{- $crd := $.Files.Get (printf "files/%s.yaml" $kind) | fromYaml }}
{{- $meta := merge (dict "annotations" (merge (dict) $kept ($.Values.commonAnnotations | default dict)) "labels" $labels) $crd.metadata }}
---
{{ set $crd "metadata" $meta | toYaml }}
{{- end }}
{{- end }}
