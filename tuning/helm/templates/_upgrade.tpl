{{/* With --reuse-values, a release of an older chart lacks the value. */}}
{{- define "ringlane.strategy" -}}
{{- $strategy := .Values.updateStrategy | default "RollingUpdate" }}
{{- if not (has $strategy (list "RollingUpdate" "OnDelete")) }}
{{- fail "updateStrategy must be RollingUpdate or OnDelete" }}
{{- end }}
{{- $strategy }}
{{- end }}

{{/*
Fails if the upgrade would stop a running pod while another is down. Yields "recreate" if no pod runs.

Under the policy Parallel, the controller replaces pods from the highest ordinal down. It waits for the pods above the
next one, but looks neither at those below it nor at the disruption budget.
*/}}
{{- define "ringlane.checkPods" -}}
{{- $name := include "ringlane.name" . }}
{{- $live := dict }}
{{- if not .Values.skipPodCheck }}
{{- $live = lookup "apps/v1" "StatefulSet" .Release.Namespace $name }}
{{- end }}
{{- if $live }}
{{- $isChanged := ne (dig "metadata" "annotations" "checksum/pod" "" $live) (include "ringlane.pod" . | sha256sum) }}
{{- $wasHeld := eq $live.spec.updateStrategy.type "OnDelete" }}
{{- $rolls := and (eq (include "ringlane.strategy" .) "RollingUpdate") (or $isChanged $wasHeld) }}
{{- $down := list }}
{{- $anyExists := false }}
{{- $anyRuns := false }}
{{- $endangered := "" }}
{{- range $ordinal := until (int $live.spec.replicas) }}
  {{- $podName := printf "%s-%d" $name $ordinal }}
  {{- $pod := lookup "v1" "Pod" $.Release.Namespace $podName }}
  {{- $isReady := false }}
  {{- range dig "status" "conditions" list $pod }}
    {{- $isReady = or $isReady (and (eq .type "Ready") (eq .status "True")) }}
  {{- end }}
  {{- /* A node that runs without being ready can hold the last copy of the data. */}}
  {{- $runs := $isReady }}
  {{- range dig "status" "containerStatuses" list $pod }}
    {{- $runs = or $runs (and (eq .name "ringlane") (hasKey .state "running")) }}
  {{- end }}
  {{- $stays := lt $ordinal (int $.Values.replicaCount) }}
  {{- if and $down $runs (or $rolls (not $stays)) }}
    {{- $endangered = $podName }}
  {{- end }}
  {{- if and $stays (or (not $isReady) (dig "metadata" "deletionTimestamp" "" $pod)) }}
    {{- $down = append $down $podName }}
  {{- end }}
  {{- $anyExists = or $anyExists (not (empty $pod)) }}
  {{- $anyRuns = or $anyRuns $runs }}
{{- end }}
{{- if $endangered }}
{{- fail (printf (join " " (list
    "this upgrade would stop %s while the cluster is missing pods. Not ready: %s. Wait until they are ready."
    "If they need the new values, upgrade with --set updateStrategy=OnDelete and without lowering replicaCount,"
    "which stops no pod, and follow the steps that it prints"
    )) $endangered (join ", " $down)) }}
{{- else if and $rolls $anyExists (not $anyRuns) }}
{{- "recreate" }}
{{- end }}
{{- end }}
{{- end }}
