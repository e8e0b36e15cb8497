apiVersion: v1
kind: ServiceAccount
metadata:
  name: {{ include "oarlock-operator.serviceAccount" . | quote }}
  namespace: {{ .Release.Namespace | quote }}
  labels:
    {{- include "oarlock-operator.labels" . | nindent 4 }}
  {{- include "oarlock-operator.annotations" (list .Values.serviceAccount.annotations $) }}
automountServiceAccountToken: false
