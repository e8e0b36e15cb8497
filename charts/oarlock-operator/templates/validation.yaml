{{- range $field := list "commonLabels" "commonAnnotations" }}
{{- range $key, $_ := get $.Values $field | default dict }}
{{- $isOwnLabel := and (eq $field "commonLabels") (regexMatch "^app[.]kubernetes[.]io/(name|instance|managed-by)$" $key) }}
{{- if or $isOwnLabel (hasPrefix "oarlock.dev/" $key) }}
{{- fail (printf "%s must not set %s, because that key is reserved for Oarlock. Use a different key." $field $key) }}
{{- end }}
{{- end }}
{{- end }}
