{{- if .Values.backupSchedule }}
{{- $name := include "oarlock-cluster.name" . }}
{{- $spec := set (deepCopy .Values.backupSchedule) "cluster" (dict "name" $name) }}
{{- include "oarlock-cluster.removeNulls" $spec }}
{{- if not $spec.schedule }}
{{- fail "backupSchedule.schedule is required. Set it to a cron expression such as \"30 2 * * *\"." }}
{{- end }}
{{- if not $spec.destination }}
{{- if not (.Values.backupVolume).size }}
{{- fail "backupSchedule has no destination. Set backupSchedule.destination, or set backupVolume.size to create a volume." }}
{{- end }}
{{- $_ := set $spec "destination" (dict "persistentVolumeClaim" (dict "claimName" (include "oarlock-cluster.backupClaim" .))) }}
{{- end }}
apiVersion: oarlock.dev/v1alpha1
kind: RaftBackupSchedule
metadata:
  name: {{ $name | quote }}
  namespace: {{ .Release.Namespace | quote }}
  labels:
    {{- include "oarlock-cluster.labels" . | nindent 4 }}
  {{- /* A failed backup must not block `helm upgrade --wait`. */}}
  {{- include "oarlock-cluster.annotations" (list (dict "oarlock.dev/failure-condition" "Degraded") $) }}
spec:
  {{- toYaml $spec | nindent 2 }}
{{- end }}
