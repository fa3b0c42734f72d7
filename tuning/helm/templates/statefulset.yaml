{{- if lt (int .Values.replicaCount) (int (.Values.settings.replicas | default 1)) }}
{{- fail "replicaCount is below settings.replicas: raise it, or lower settings.replicas and both quorums" }}
{{- end }}
{{- /*
A rolling update cannot revive a cluster in which no pod runs: it waits for the first new pod, which waits for a quorum.
The StatefulSet is then also rendered as a hook. Helm deletes the old one to make way for that, and its pods go with it.
*/}}
{{- $mustRecreate := eq (include "ringlane.checkPods" .) "recreate" }}
{{- range $isHook := ternary (list true false) (list false) $mustRecreate }}
{{- with $ }}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ include "ringlane.name" . }}
  labels: {{- include "ringlane.labels" . | nindent 4 }}
  annotations:
    checksum/pod: {{ include "ringlane.pod" . | sha256sum | quote }}
    {{- if $isHook }}
    helm.sh/hook: pre-upgrade
    helm.sh/hook-delete-policy: before-hook-creation
    {{- end }}
spec:
  replicas: {{ .Values.replicaCount }}
  serviceName: {{ include "ringlane.headless" . }}
  # No node is ready before a quorum has started.
  podManagementPolicy: Parallel
  updateStrategy:
    type: {{ include "ringlane.strategy" . }}
    rollingUpdate: {{ ternary "null" "{partition: 0}" (eq (include "ringlane.strategy" .) "OnDelete") }}
  minReadySeconds: {{ .Values.minReadySeconds }}
  selector:
    matchLabels: {{- include "ringlane.selector" . | nindent 6 }}
  template: {{- include "ringlane.pod" . }}
  {{- if .Values.persistence.enabled }}
  volumeClaimTemplates:
    - apiVersion: v1
      kind: PersistentVolumeClaim
      metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        {{- with .Values.persistence.storageClass }}
        storageClassName: {{ quote . }}
        {{- end }}
        resources:
          requests: {storage: {{ .Values.persistence.size | quote }}}
  {{- end }}
{{- end }}
{{- end }}

{{- define "ringlane.pod" }}
    metadata:
      labels:
        {{- include "ringlane.labels" . | nindent 8 }}
        {{- with .Values.podLabels }}{{ toYaml . | nindent 8 }}{{ end }}
      {{- with .Values.podAnnotations }}
      annotations: {{- toYaml . | nindent 8 }}
      {{- end }}
    spec:
      automountServiceAccountToken: false
      # A service's variables, such as RINGLANE_ADMIN_PORT, could be taken for settings.
      enableServiceLinks: false
      terminationGracePeriodSeconds: {{ .Values.terminationGracePeriodSeconds }}
      securityContext: {{- toYaml .Values.podSecurityContext | nindent 8 }}
      {{- with .Values.image.pullSecrets }}
      imagePullSecrets: {{- toYaml . | nindent 8 }}
      {{- end }}
      {{- range $field := list "nodeSelector" "tolerations" "affinity" "priorityClassName" }}
      {{- with get $.Values $field }}
      {{ $field }}: {{ toJson . }}
      {{- end }}
      {{- end }}
      topologySpreadConstraints:
        - topologyKey: {{ .Values.zones.topologyKey }}
          maxSkew: 1
          whenUnsatisfiable: {{ .Values.zones.whenUnsatisfiable }}
          labelSelector:
            matchLabels: {{- include "ringlane.selector" . | nindent 14 }}
        {{- if ne .Values.zones.topologyKey "kubernetes.io/hostname" }}
        - topologyKey: kubernetes.io/hostname
          maxSkew: 1
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels: {{- include "ringlane.selector" . | nindent 14 }}
        {{- end }}
      containers:
        - name: ringlane
          image: "{{ .Values.image.repository }}:{{ .Values.image.tag | default .Chart.AppVersion }}"
          imagePullPolicy: {{ .Values.image.pullPolicy }}
          args: [serve]
          env:
            - name: POD_NAME
              valueFrom: {fieldRef: {fieldPath: metadata.name}}
            - name: POD_IP
              valueFrom: {fieldRef: {fieldPath: status.podIP}}
            - name: POD_ZONE
              valueFrom: {fieldRef: {fieldPath: "metadata.labels['{{ .Values.zones.topologyKey }}']"}}
            {{- include "ringlane.settings" . | trim | nindent 12 }}
          ports:
            - {name: client, containerPort: 11211}
            - {name: admin, containerPort: 9150}
            - {name: links, containerPort: 7000}
            - {name: gossip, containerPort: 7000, protocol: UDP}
          # /live responds while the node loads its data.
          startupProbe:
            httpGet: {path: /live, port: admin}
            periodSeconds: 2
            failureThreshold: 150
          livenessProbe:
            httpGet: {path: /live, port: admin}
            timeoutSeconds: 5
          # This also paces a rolling update: it fails until the node has copied its share.
          readinessProbe:
            httpGet: {path: /ready, port: admin}
            periodSeconds: 2
            timeoutSeconds: 2
          {{- /* With --reuse-values, a release of an older chart lacks the value. The action is on by default since 1.30. */}}
          {{- $pause := int (hasKey .Values "preStopSeconds" | ternary .Values.preStopSeconds 5) }}
          {{- $pause = int (min $pause (div .Values.terminationGracePeriodSeconds 3)) }}
          {{- if and (gt $pause 0) (semverCompare ">=1.30.0-0" .Capabilities.KubeVersion.Version) }}
          # The node serves on while proxies and load balancers stop sending it new clients.
          lifecycle:
            preStop:
              sleep: {seconds: {{ $pause }}}
          {{- end }}
          resources: {{- toYaml .Values.resources | nindent 12 }}
          terminationMessagePolicy: FallbackToLogsOnError
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          volumeMounts:
            - {name: auth, mountPath: /etc/ringlane/auth, readOnly: true}
            {{- if .Values.tls.existingSecret }}
            - {name: tls, mountPath: /etc/ringlane/tls, readOnly: true}
            {{- end }}
            {{- if .Values.persistence.enabled }}
            - {name: data, mountPath: /var/lib/ringlane}
            {{- else }}
            - {name: temporary, mountPath: /var/tmp}
            {{- end }}
      volumes:
        - name: auth
          secret: {secretName: {{ include "ringlane.secret" . | quote }}}
        {{- if not .Values.persistence.enabled }}
        # For the snapshot that SYNC takes.
        - {name: temporary, emptyDir: {}}
        {{- end }}
        {{- with .Values.tls.existingSecret }}
        - name: tls
          secret: {secretName: {{ quote . }}}
        {{- end }}
{{- end }}
