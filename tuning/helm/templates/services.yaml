apiVersion: v1
kind: Service
metadata:
  name: {{ include "ringlane.name" . }}
  labels: {{- include "ringlane.labels" . | nindent 4 }}
  {{- with .Values.service.annotations }}
  annotations: {{- toYaml . | nindent 4 }}
  {{- end }}
spec:
  type: {{ .Values.service.type }}
  selector: {{- include "ringlane.selector" . | nindent 4 }}
  ports:
    - {name: client, port: {{ .Values.service.port }}, targetPort: client}
    {{- with index .Values.settings "sentinel-port" }}
    - {name: sentinel, port: {{ . }}, targetPort: {{ . }}}
    {{- end }}
---
# Nodes find each other through this name, before any of them is ready.
apiVersion: v1
kind: Service
metadata:
  name: {{ include "ringlane.headless" . }}
  labels:
    {{- include "ringlane.labels" . | nindent 4 }}
    app.kubernetes.io/component: discovery
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: {{- include "ringlane.selector" . | nindent 4 }}
  ports:
    - {name: client, port: 11211, targetPort: client}
    - {name: admin, port: 9150, targetPort: admin}
    - {name: links, port: 7000, targetPort: links}
    - {name: gossip, port: 7000, targetPort: gossip, protocol: UDP}
