{{- $name := include "oarlock-cluster.testName" . -}}
{{- $hook := "test" -}}
{{- $cluster := include "oarlock-cluster.name" . -}}
{{- $certificate := .Values.test.certificateSecretName -}}
{{- $delete := "before-hook-creation,hook-succeeded" -}}
{{- $early := dict "helm.sh/hook" $hook "helm.sh/hook-weight" "-1" "helm.sh/hook-delete-policy" $delete -}}
apiVersion: v1
kind: ServiceAccount
metadata:
  name: {{ $name | quote }}
  namespace: {{ .Release.Namespace | quote }}
  {{- with .Values.commonLabels }}
  labels:
    {{- toYaml . | nindent 4 }}
  {{- end }}
  {{- include "oarlock-cluster.annotations" (list $early $) }}
automountServiceAccountToken: false
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: {{ $name | quote }}
  namespace: {{ .Release.Namespace | quote }}
  {{- with .Values.commonLabels }}
  labels:
    {{- toYaml . | nindent 4 }}
  {{- end }}
  {{- include "oarlock-cluster.annotations" (list $early $) }}
rules:
  - apiGroups: [oarlock.dev]
    resources: [raftclusters]
    resourceNames: [{{ $cluster | quote }}]
    verbs: [get]
  - apiGroups: [""]
    resources: [configmaps]
    resourceNames: [{{ $cluster }}-ca]
    verbs: [get]
  - apiGroups: [""]
    resources: [secrets]
    resourceNames: [{{ $cluster }}-client-admin]
    verbs: [get]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: {{ $name | quote }}
  namespace: {{ .Release.Namespace | quote }}
  {{- with .Values.commonLabels }}
  labels:
    {{- toYaml . | nindent 4 }}
  {{- end }}
  {{- include "oarlock-cluster.annotations" (list $early $) }}
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: Role
  name: {{ $name | quote }}
subjects:
  - kind: ServiceAccount
    name: {{ $name | quote }}
    namespace: {{ .Release.Namespace | quote }}
---
apiVersion: v1
kind: Pod
metadata:
  name: {{ $name | quote }}
  namespace: {{ .Release.Namespace | quote }}
  labels:
    app.kubernetes.io/name: oarlock-cluster-test
    oarlock.dev/client-of: {{ include "oarlock-cluster.name" . | quote }}
    app.kubernetes.io/instance: {{ .Release.Name | quote }}
    {{- with .Values.commonLabels }}
    {{- toYaml . | nindent 4 }}
    {{- end }}
  annotations:
    {{- with omit (.Values.commonAnnotations | default dict) "helm.sh/hook" "helm.sh/hook-delete-policy" }}
    {{- toYaml . | nindent 4 }}
    {{- end }}
    helm.sh/hook: {{ $hook }}
    helm.sh/hook-delete-policy: {{ $delete }}
spec:
  restartPolicy: Never
  serviceAccountName: {{ $name | quote }}
  automountServiceAccountToken: true
  enableServiceLinks: false
  {{- with .Values.test.pullSecrets | default (.Values.pod).imagePullSecrets }}
  imagePullSecrets:
    {{- toYaml . | nindent 4 }}
  {{- end }}
  {{- with (.Values.pod).nodeSelector }}
  nodeSelector:
    {{- toYaml . | nindent 4 }}
  {{- end }}
  {{- with (.Values.pod).tolerations }}
  tolerations:
    {{- toYaml . | nindent 4 }}
  {{- end }}
  securityContext:
    {{- include "oarlock-cluster.toolSecurityContext" . | nindent 4 }}
  containers:
    - name: test
      image: {{ include "oarlock-cluster.toolImage" . | quote }}
      command:
        - python3
        - -c
        - |
          {{- .Files.Get "files/writes.py" | nindent 10 }}
      args: [{{ .Release.Namespace | quote }}, {{ include "oarlock-cluster.name" . | quote }}{{ if (include (print .Template.BasePath "/raftcluster.yaml") . | fromYaml).spec.networkPolicy }}, networkPolicy{{ end }}]
      resources:
        requests:
          cpu: 10m
          memory: 64Mi
        limits:
          {{- /* A ResourceQuota on limits.cpu requires this Pod to have a CPU limit too. */}}
          {{- with ((.Values.resources).limits).cpu }}
          cpu: {{ . | quote }}
          {{- end }}
          memory: 256Mi
      securityContext:
        allowPrivilegeEscalation: false
        readOnlyRootFilesystem: true
        capabilities:
          drop: [ALL]
      volumeMounts:
        - name: tmp
          mountPath: /tmp
        {{- if $certificate }}
        - name: certificate
          mountPath: /certificate
          readOnly: true
        {{- end }}
  volumes:
    {{- with $certificate }}
    - name: certificate
      secret:
        secretName: {{ . | quote }}
        optional: true
    {{- end }}
    - name: tmp
      emptyDir: {}
