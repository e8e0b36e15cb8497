apiVersion: apps/v1
kind: Deployment
metadata:
  name: {{ include "oarlock-operator.name" . | quote }}
  namespace: {{ .Release.Namespace | quote }}
  labels:
    {{- include "oarlock-operator.labels" . | nindent 4 }}
  {{- include "oarlock-operator.annotations" (list (dict) $) }}
spec:
  replicas: {{ .Values.replicas | default 1 }}
  strategy:
    type: RollingUpdate
    rollingUpdate:
      {{- if or (include "oarlock-operator.replicated" .) .Values.image.repository (include "oarlock-operator.installedRepositories" .) }}
      # An update needs no spare Node, even if the affinity allows only one replica on each Node.
      maxSurge: 0
      maxUnavailable: 1
      {{- else }}
      # This manifest may replace one with another repository. The old Pod keeps running if the Nodes lack this image.
      maxSurge: 1
      maxUnavailable: 0
      {{- end }}
  selector:
    matchLabels:
      {{- include "oarlock-operator.selector" . | nindent 6 }}
  template:
    metadata:
      labels:
        {{- include "oarlock-operator.labelsWith" (list .Values.podLabels .) | nindent 8 }}
      {{- $scraped := dict "prometheus.io/scrape" "true" "prometheus.io/port" "8080" "prometheus.io/path" "/metrics" }}
      {{- with mergeOverwrite (dict) (.Values.commonAnnotations | default dict) (ternary $scraped dict (not (empty .Values.metrics.scrapeAnnotations))) (.Values.podAnnotations | default dict) }}
      annotations:
        {{- toYaml . | nindent 8 }}
      {{- end }}
    spec:
      serviceAccountName: {{ include "oarlock-operator.serviceAccount" . | quote }}
      automountServiceAccountToken: true
      enableServiceLinks: false
      terminationGracePeriodSeconds: 30
      {{- with .Values.image.pullSecrets }}
      imagePullSecrets:
        {{- toYaml . | nindent 8 }}
      {{- end }}
      {{- with .Values.priorityClassName }}
      priorityClassName: {{ . | quote }}
      {{- end }}
      securityContext:
        {{- include "oarlock-operator.podSecurityContext" . | nindent 8 }}
      containers:
        - name: operator
          image: {{ include "oarlock-operator.image" . | quote }}
          imagePullPolicy: {{ .Values.image.pullPolicy }}
          env:
            - name: OARLOCK_OPERATOR_NODE_IMAGE
              value: {{ printf "%s:%s" (include "oarlock-operator.repository" (list "nodeImage" .)) (.Values.nodeImage.tag | default .Chart.AppVersion) | quote }}
            {{- if .Values.nodeImage.repository }}
            - name: OARLOCK_OPERATOR_NODE_REPOSITORY_CHOSEN
              value: "true"
            {{- end }}
            # The backup and restore Jobs run this image too.
            - name: OARLOCK_OPERATOR_IMAGE
              value: {{ include "oarlock-operator.image" . | quote }}
            - name: OARLOCK_OPERATOR_NAMESPACE
              valueFrom:
                fieldRef:
                  # The API server adds this default. Omitting it causes a conflict when another field manager applies.
                  apiVersion: v1
                  fieldPath: metadata.namespace
            {{- if include "oarlock-operator.replicated" . }}
            # The dot keeps this name apart from the names of the clusters' Leases.
            - name: OARLOCK_OPERATOR_LEADER_LEASE
              value: {{ printf "leader.%s" .Release.Name | quote }}
            {{- if or .Values.commonLabels .Values.commonAnnotations }}
            - name: OARLOCK_OPERATOR_LEADER_LEASE_METADATA
              value: {{ dict "labels" (.Values.commonLabels | default dict) "annotations" (.Values.commonAnnotations | default dict) | toJson | replace "$" "$$" | quote }}
            {{- end }}
            {{- end }}
            {{- with include "oarlock-operator.namespaces" . }}
            - name: OARLOCK_OPERATOR_WATCH_NAMESPACE
              value: {{ . | quote }}
            {{- end }}
            - name: OARLOCK_OPERATOR_LOG_FORMAT
              value: {{ .Values.log.format | quote }}
            - name: OARLOCK_OPERATOR_LOG_LEVEL
              value: {{ .Values.log.level | quote }}
          ports:
            - name: metrics
              containerPort: 8080
              protocol: TCP
          livenessProbe:
            httpGet:
              path: /healthz
              port: metrics
            initialDelaySeconds: 10
            periodSeconds: 20
            timeoutSeconds: 5
            failureThreshold: 3
          readinessProbe:
            httpGet:
              path: /readyz
              port: metrics
            periodSeconds: 5
            timeoutSeconds: 5
          resources:
            {{- toYaml .Values.resources | nindent 12 }}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities:
              drop: [ALL]
          volumeMounts:
            - name: tmp
              mountPath: /tmp
      volumes:
        - name: tmp
          emptyDir: {}
      {{- with .Values.nodeSelector }}
      nodeSelector:
        {{- toYaml . | nindent 8 }}
      {{- end }}
      {{- $affinity := .Values.affinity | default dict }}
      {{- if and (include "oarlock-operator.replicated" .) (not (hasKey $affinity "podAntiAffinity")) }}
      {{- $affinity = merge (include "oarlock-operator.spreading" . | fromYaml) $affinity }}
      {{- end }}
      {{- with $affinity }}
      affinity:
        {{- toYaml . | nindent 8 }}
      {{- end }}
      tolerations:
        # Leave a failed Node after 20 seconds, because no cluster is repaired while the operator is stuck there.
        - key: node.kubernetes.io/unreachable
          operator: Exists
          effect: NoExecute
          tolerationSeconds: 20
        - key: node.kubernetes.io/not-ready
          operator: Exists
          effect: NoExecute
          tolerationSeconds: 20
        {{- with .Values.tolerations }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
