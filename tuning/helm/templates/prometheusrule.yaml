{{- if .Values.monitoring.rules }}
{{- /* The rules of tuning/monitoring, with every metric restricted to this release. */}}
{{- $release := printf "namespace=%q,service=%q" .Release.Namespace (include "ringlane.headless" .) }}
{{- $rules := .Files.Get "rules.yml" }}
{{- $rules = regexReplaceAll "\\b(up|ringlane_\\w+)\\{" $rules (printf "${1}{%s," $release) }}
{{- $rules = regexReplaceAll "(ringlane_\\w+)([^\\w{])" $rules (printf "${1}{%s}${2}" $release) }}
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata:
  name: {{ include "ringlane.name" . }}
  labels:
    {{- include "ringlane.labels" . | nindent 4 }}
    {{- with .Values.monitoring.labels }}{{ toYaml . | nindent 4 }}{{ end }}
spec: {{- fromYaml $rules | toYaml | nindent 2 }}
{{- end }}
