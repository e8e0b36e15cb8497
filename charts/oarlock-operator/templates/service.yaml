apiVersion: v1
kind: Service
metadata:
  name: {{ include "oarlock-operator.service" . | quote }}
  namespace: {{ .Release.Namespace | quote }}
  labels:
    {{- include "oarlock-operator.labels" . | nindent 4 }}
  {{- include "oarlock-operator.annotations" (list (dict) $) }}
spec:
  selector:
    {{- include "oarlock-operator.selector" . | nindent 4 }}
  ports:
    - name: metrics
      port: 8080
      targetPort: metrics
      protocol: TCP
      appProtocol: http
