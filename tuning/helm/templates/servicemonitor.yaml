{{- if .Values.monitoring.serviceMonitor }}
apiVersion: monitoring.coreos.com/v1
kind: ServiceMonitor
metadata:
  name: {{ include "ringlane.name" . }}
  labels:
    {{- include "ringlane.labels" . | nindent 4 }}
    {{- with .Values.monitoring.labels }}{{ toYaml . | nindent 4 }}{{ end }}
spec:
  # The job is `ringlane`, as in tuning/monitoring.
  jobLabel: app.kubernetes.io/name
  selector:
    matchLabels:
      {{- include "ringlane.selector" . | nindent 6 }}
      app.kubernetes.io/component: discovery
  endpoints:
    - port: admin
      path: /metrics
      interval: {{ .Values.monitoring.interval }}
      basicAuth:
        username: {name: {{ include "ringlane.secret" . | quote }}, key: username}
        password: {name: {{ include "ringlane.secret" . | quote }}, key: password}
{{- end }}
