{{- /* The Pod that binds the volume. It determines the volume's zone, so it is scheduled like a backup Job. */ -}}
{{- define "oarlock-cluster.bindingPod" -}}
{{- $job := omit (.Values.pod | default dict) "affinity" -}}
{{- range list .Values.job (.Values.backupSchedule).job -}}
{{- range $key, $value := . -}}
{{- if not (kindIs "invalid" $value) -}}
{{- $_ := set $job $key $value -}}
{{- end -}}
{{- end -}}
{{- end -}}
metadata:
  labels:
    {{- merge (dict "app.kubernetes.io/name" "oarlock-bind-volume") ($job.labels | default dict) (.Values.commonLabels | default dict) | toYaml | nindent 4 }}
  {{- include "oarlock-cluster.annotations" (list $job.annotations $) }}
spec:
  restartPolicy: Never
  automountServiceAccountToken: false
  enableServiceLinks: false
  {{- with pick $job "nodeSelector" "tolerations" "affinity" "priorityClassName" }}
  {{- toYaml . | nindent 2 }}
  {{- end }}
  {{- with .Values.test.pullSecrets | default (.Values.pod).imagePullSecrets }}
  imagePullSecrets:
    {{- toYaml . | nindent 4 }}
  {{- end }}
  securityContext:
    {{- include "oarlock-cluster.toolSecurityContext" . | nindent 4 }}
  containers:
    - name: bind
      image: {{ include "oarlock-cluster.toolImage" . | quote }}
      command: [python3, --version]
      resources:
        {{- $job.resources | default (dict "limits" (dict "cpu" "100m" "memory" "64Mi")) | toYaml | nindent 8 }}
      securityContext:
        allowPrivilegeEscalation: false
        readOnlyRootFilesystem: true
        capabilities:
          drop: [ALL]
  {{- /* The scheduler binds a volume even if no container mounts it. */}}
  volumes:
    - name: backups
      persistentVolumeClaim:
        claimName: {{ include "oarlock-cluster.backupClaim" . }}
{{- end -}}

{{- if (.Values.backupVolume).size }}
{{- $claim := include "oarlock-cluster.backupClaim" . }}
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  name: {{ $claim }}
  namespace: {{ .Release.Namespace | quote }}
  labels:
    {{- include "oarlock-cluster.labels" . | nindent 4 }}
  {{- $kept := dict "helm.sh/resource-policy" "keep" "argocd.argoproj.io/sync-options" "Prune=false,Delete=false" "kustomize.toolkit.fluxcd.io/prune" "disabled" }}
  {{- include "oarlock-cluster.annotations" (list $kept $) }}
spec:
  accessModes: [{{ .Values.backupVolume.accessMode | default "ReadWriteOnce" }}]
  {{- with .Values.backupVolume.storageClassName }}
  storageClassName: {{ . | quote }}
  {{- end }}
  resources:
    requests:
      storage: {{ .Values.backupVolume.size | quote }}
{{- /* With a WaitForFirstConsumer StorageClass, the PVC would stay Pending until the first backup, and `--wait` would
       time out. A Job's Pod template is immutable, so the Job's name contains a hash of the template. */}}
{{- if not ((lookup "v1" "PersistentVolumeClaim" .Release.Namespace $claim).spec).volumeName }}
{{- $pod := include "oarlock-cluster.bindingPod" . }}
---
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ $claim }}-bind-{{ sha256sum $pod | trunc 8 }}
  namespace: {{ .Release.Namespace | quote }}
  labels:
    {{- include "oarlock-cluster.labels" . | nindent 4 }}
  {{- include "oarlock-cluster.annotations" (list (dict) $) }}
spec:
  template:
    {{- $pod | nindent 4 }}
{{- end }}
{{- end }}
