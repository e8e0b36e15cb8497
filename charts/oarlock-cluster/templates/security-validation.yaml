{{- /* Rejects the security values that cannot take effect. A value is not rendered without tls.mode or auth.enabled,
       because their defaults would then cut off the clients of an existing open cluster. */ -}}
{{- $tls := .Values.tls | default dict }}
{{- $mode := include "oarlock-cluster.tlsMode" . }}
{{- $existing := include "oarlock-cluster.existing" . | fromJson }}
{{- $effective := ($existing.status).security | default $existing.spec | default dict }}
{{- if and (include "oarlock-cluster.hasClientCA" .) (not (has $mode (list "Permissive" "Required"))) }}
{{- fail "tls.clientCA requires tls.mode Permissive or Required. Set tls.mode, or remove tls.clientCA." }}
{{- end }}
{{- if not $mode }}
{{- range $key, $value := omit $tls "mode" }}
{{- /* Earlier charts had the default false, which --reuse-values keeps. It matters only if the setting is on. */}}
{{- if or $value (and (kindIs "bool" $value) (get ($effective.tls | default dict) $key)) }}
{{- fail (printf "tls.%s requires tls.mode. Set tls.mode to Required, or to Permissive if existing clients use plaintext HTTP. To leave TLS as it is, remove tls.%s." $key $key) }}
{{- end }}
{{- end }}
{{- end }}
{{- if kindIs "invalid" (.Values.auth).enabled }}
{{- $remedy := "Set it to true, or set it to false to issue tokens without requiring them yet." }}
{{- if (.Values.auth).userNamespaces }}
{{- fail (printf "auth.userNamespaces requires auth.enabled. %s" $remedy) }}
{{- end }}
{{- /* The operator adds spec.auth only to a new cluster without a client CA. */}}
{{- $getsAuth := not (or ($existing.status).bootstrap (include "oarlock-cluster.hasClientCA" .)) }}
{{- range $key, $user := .Values.users }}
{{- if and (kindIs "map" $user) (not (or $getsAuth $effective.auth)) }}
{{- fail (printf "users requires auth.enabled, because this cluster has no authentication. %s" $remedy) }}
{{- end }}
{{- end }}
{{- end }}
