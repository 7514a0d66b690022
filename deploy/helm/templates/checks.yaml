{{- /* The rules that values.schema.json cannot express, or not with a remedy. */}}
{{- if not (regexMatch "^[a-z]([a-z0-9-]{0,22}[a-z0-9])?$" .Release.Name) }}
  {{- fail (printf "the release name %q is part of DNS names; use at most 24 letters, digits and hyphens, starting with a letter" .Release.Name) }}
{{- end }}
{{- if eq .Values.stage "production" }}
  {{- if not .Values.networkPolicy.enabled }}
    {{- fail "networkPolicy.enabled is false, but production requires network policies; set it to true" }}
  {{- end }}
  {{- if ne .Values.nodes.antiAffinity "required" }}
    {{- fail "nodes.antiAffinity is preferred, but in production one host must not hold two nodes; set it to required" }}
  {{- end }}
{{- end }}
{{- if and (.Values.archive).url .Values.networkPolicy.enabled (not .Values.nodes.egress) }}
  {{- fail "archive.url is set, but the network policy blocks the nodes' connections to the store; add a rule to nodes.egress" }}
{{- end }}
{{- if (.Values.kafka).enabled }}
  {{- if and .Values.networkPolicy.enabled (not .Values.networkPolicy.kafka) }}
    {{- fail "kafka.enabled is true, but the network policy blocks every Kafka client; add a peer to networkPolicy.kafka" }}
  {{- end }}
{{- else if hasKey (.Values.nodes.config | default dict) "kafka" }}
  {{- fail "nodes.config.kafka is set, but kafka.enabled is false; enable it, or remove the settings" }}
{{- end }}
{{- with lookup "apps/v1" "StatefulSet" .Release.Namespace (print .Release.Name "-node") }}
  {{- $count := int $.Values.nodes.count }}
  {{- if and (lt $count (int .spec.replicas)) (not $.Values.nodes.allowScaleDown) }}
    {{- fail (printf "nodes.count is %d, but %d nodes are installed; run `arqon cluster decommission` and `arqon cluster remove-node` for the nodes above %d, then set nodes.allowScaleDown" $count (int .spec.replicas) $count) }}
  {{- end }}
{{- end }}
{{- range $ordinal := until (int .Values.nodes.count) }}
  {{- with lookup "batch/v1" "Job" $.Release.Namespace (printf "%s-node-%d-restore" $.Release.Name $ordinal) }}
    {{- if not .status.succeeded }}
      {{- fail (printf "the Job %s has not restored its volume, so the node would start empty; read its log" .metadata.name) }}
    {{- end }}
  {{- end }}
{{- end }}
