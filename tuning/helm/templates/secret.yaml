{{- if not .Values.auth.existingSecret }}
{{- if ne .Values.auth.usersKey "users" }}
{{- fail "auth.usersKey needs auth.existingSecret" }}
{{- end }}
{{- /* An upgrade keeps the secret: nodes with a new key could not join the old ones. */}}
{{- $kept := (lookup "v1" "Secret" .Release.Namespace (include "ringlane.secret" .)).data }}
{{- $password := randAlphaNum 32 }}
apiVersion: v1
kind: Secret
metadata:
  name: {{ include "ringlane.secret" . }}
  labels: {{- include "ringlane.labels" . | nindent 4 }}
data:
  {{- if $kept }}
  {{- toYaml $kept | nindent 2 }}
  {{- else }}
  cluster-key: {{ randAlphaNum 48 | b64enc | quote }}
  users: {{ printf "default:%s\n" $password | b64enc | quote }}
  username: {{ "default" | b64enc | quote }}
  password: {{ $password | b64enc | quote }}
  {{- end }}
{{- end }}
