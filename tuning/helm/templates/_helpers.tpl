{{/* Short enough for the suffixes that Kubernetes adds to a StatefulSet's name. */}}
{{- define "ringlane.name" -}}
{{- $name := ternary .Release.Name (printf "%s-ringlane" .Release.Name) (contains "ringlane" .Release.Name) -}}
{{- $name | trunc 52 | trimSuffix "-" -}}
{{- end }}

{{- define "ringlane.headless" -}}
{{ include "ringlane.name" . }}-headless
{{- end }}

{{- define "ringlane.secret" -}}
{{ .Values.auth.existingSecret | default (include "ringlane.name" .) }}
{{- end }}

{{- define "ringlane.selector" -}}
app.kubernetes.io/name: ringlane
app.kubernetes.io/instance: {{ .Release.Name | quote }}
{{- end }}

{{- define "ringlane.labels" -}}
{{ include "ringlane.selector" . }}
app.kubernetes.io/version: {{ .Chart.AppVersion | quote }}
app.kubernetes.io/managed-by: {{ .Release.Service }}
{{- end }}

{{/* The server's settings as variables: those of the chart, overridden by the user's. */}}
{{- define "ringlane.settings" -}}
{{- $ipv6 := .Values.ipv6 }}
{{- $settings := dict
    "listen" (ternary "::" "0.0.0.0" $ipv6)
    "admin" (ternary "[::]:9150" "0.0.0.0:9150" $ipv6)
    "node-id" "$(POD_NAME)"
    "cluster-name" (printf "%s.%s" .Release.Namespace .Release.Name | sha256sum | trunc 16 | printf "ringlane-%s")
    "cluster-listen" (ternary "[$(POD_IP)]:7000" "$(POD_IP):7000" $ipv6)
    "join" (printf "%s.%s.svc.%s:7000" (include "ringlane.headless" .) .Release.Namespace .Values.clusterDomain)
    "zone" "$(POD_ZONE)"
    "cluster-key-file" "/etc/ringlane/auth/cluster-key"
    "auth-file" (printf "/etc/ringlane/auth/%s" .Values.auth.usersKey) }}
{{- if .Values.tls.existingSecret }}
{{- $settings = merge $settings (dict "tls" true "tls-cert" "/etc/ringlane/tls/tls.crt" "tls-key" "/etc/ringlane/tls/tls.key") }}
{{- end }}
{{- if .Values.persistence.enabled }}
{{- $_ := set $settings "snapshot-dir" "/var/lib/ringlane/data" }}
{{- $_ := set $settings "snapshot-every" "15m" }}
{{- if .Values.persistence.writeAheadLog }}
{{- $_ := set $settings "log-dir" "/var/lib/ringlane/data" }}
{{- end }}
{{- else if .Values.persistence.writeAheadLog }}
{{- fail "persistence.writeAheadLog needs persistence.enabled" }}
{{- end }}
{{- range $name, $value := .Values.settings }}
{{- if has $name (list "port" "admin" "cluster-listen" "requirepass") }}
{{- fail (printf "settings.%s conflicts with the chart's ports or secret: see service and auth in values.yaml" $name) }}
{{- end }}
{{- $_ := set $settings $name $value }}
{{- end }}
{{- range $name, $value := $settings }}
{{- if not (kindIs "invalid" $value) }}
- name: RINGLANE_{{ $name | replace "-" "_" | upper }}
  {{- if kindIs "slice" $value }}
  value: {{ join "," $value | quote }}
  {{- else if kindIs "string" $value }}
  value: {{ $value | quote }}
  {{- else }}
  {{- /* toString would write a million as 1e+06. */}}
  value: {{ toJson $value | quote }}
  {{- end }}
{{- end }}
{{- end }}
{{- end }}
