{{- /* The test runs with the operator's ServiceAccount, so that it also checks the operator's permissions. */ -}}
apiVersion: v1
kind: Pod
metadata:
  name: {{ include "oarlock-operator.name" . | trunc 58 | trimSuffix "-" }}-test
  namespace: {{ .Release.Namespace | quote }}
  labels:
    app.kubernetes.io/name: oarlock-operator-test
    app.kubernetes.io/instance: {{ .Release.Name | quote }}
    {{- with .Values.commonLabels }}
    {{- toYaml . | nindent 4 }}
    {{- end }}
  {{- include "oarlock-operator.annotations" (list (dict "helm.sh/hook" "test" "helm.sh/hook-delete-policy" "before-hook-creation,hook-succeeded") $) }}
spec:
  restartPolicy: Never
  serviceAccountName: {{ include "oarlock-operator.serviceAccount" . | quote }}
  automountServiceAccountToken: true
  enableServiceLinks: false
  {{- with .Values.image.pullSecrets }}
  imagePullSecrets:
    {{- toYaml . | nindent 4 }}
  {{- end }}
  securityContext:
    {{- include "oarlock-operator.podSecurityContext" . | nindent 4 }}
  containers:
    - name: test
      image: {{ include "oarlock-operator.image" . | quote }}
      imagePullPolicy: {{ .Values.image.pullPolicy }}
      command:
        - python3
        - -c
        - |
          {{- .Files.Get "files/served.py" | nindent 10 }}
      args:
        - http://{{ include "oarlock-operator.service" . }}:8080/healthz
        - {{ include "oarlock-operator.namespaces" . | quote }}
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
  {{- with .Values.nodeSelector }}
  nodeSelector:
    {{- toYaml . | nindent 4 }}
  {{- end }}
  {{- with .Values.affinity }}
  affinity:
    {{- toYaml . | nindent 4 }}
  {{- end }}
  {{- with .Values.tolerations }}
  tolerations:
    {{- toYaml . | nindent 4 }}
  {{- end }}
