{{- /* The CRDs have the same rule. Checking it here fails a release before Helm has changed any object. */ -}}
{{- range $path, $settings := dict "pod" .Values.pod "job" .Values.job "archive.job" (.Values.archive).job "backupSchedule.job" (.Values.backupSchedule).job }}
{{- range ($settings).env }}
{{- $name := toString .name }}
{{- if or (and (hasPrefix "OARLOCK_" $name) (ne $name "OARLOCK_MACHINE")) (has $name (list "POD_NAME" "POD_UID" "POD_IP")) }}
{{- fail (printf "%s.env must not set %s: POD_NAME, POD_UID, POD_IP and names that start with OARLOCK_ (except OARLOCK_MACHINE) are reserved for the operator. Configure the members with chart values such as logLevel instead." $path $name) }}
{{- end }}
{{- end }}
{{- end }}
{{- if and .Values.archive (not (.Values.archive).destination) }}
{{- fail "archive.destination must have one of s3, azure and persistentVolumeClaim" }}
{{- end }}
{{- range $field := list "commonLabels" "commonAnnotations" }}
{{- range $key, $_ := get $.Values $field | default dict }}
{{- $isOwnLabel := and (eq $field "commonLabels") (regexMatch "^app[.]kubernetes[.]io/(name|instance|managed-by)$" $key) }}
{{- if or $isOwnLabel (hasPrefix "oarlock.dev/" $key) }}
{{- fail (printf "%s must not set %s, because that key is reserved for Oarlock. Use a different key." $field $key) }}
{{- end }}
{{- end }}
{{- end }}
