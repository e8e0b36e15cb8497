{{- $name := include "oarlock-cluster.testName" . -}}
{{- $hook := "test" -}}
{{- $required := and (.Values.tls).clientCA (not (.Values.auth).enabled) -}}
{{- $certificate := ternary (.Values.test.certificateSecretName | default "") "" (not (not $required)) -}}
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
    resourceNames: [{{ include "oarlock-cluster.name" . | quote }}]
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
      args: [{{ .Release.Namespace | quote }}, {{ include "oarlock-cluster.name" . | quote }}, {{ include "oarlock-cluster.scheme" . }}{{ if (include (print .Template.BasePath "/raftcluster.yaml") . | fromYaml).spec.networkPolicy }}, networkPolicy{{ end }}]
      {{- $tls := eq (include "oarlock-cluster.scheme" .) "https" }}
      {{- if or $tls (.Values.auth).enabled }}
      env:
      {{- end }}
      {{- if $tls }}
        - name: OARLOCK_CA_FILE
          value: /ca/ca.crt
      {{- end }}
      {{- if $certificate }}
        - name: OARLOCK_CERT_FILE
          value: /certificate/tls.crt
        - name: OARLOCK_KEY_FILE
          value: /certificate/tls.key
      {{- else if $required }}
        - name: STATUS_ONLY
          value: "true"
      {{- end }}
      {{- if (.Values.auth).enabled }}
        # The Pod does not start until the operator has created this Secret.
        - name: OARLOCK_CLIENT_TOKEN
          valueFrom:
            secretKeyRef:
              name: {{ include "oarlock-cluster.name" . }}-client-admin
              key: token
      {{- end }}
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
        {{- if eq (include "oarlock-cluster.scheme" .) "https" }}
        - name: ca
          mountPath: /ca
          readOnly: true
        {{- end }}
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
    {{- end }}
    {{- if eq (include "oarlock-cluster.scheme" .) "https" }}
    - name: ca
      configMap:
        name: {{ include "oarlock-cluster.name" . }}-ca
    {{- end }}
    - name: tmp
      emptyDir: {}
