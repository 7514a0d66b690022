{{- define "arqonbus.peerWithRole" -}}
podSelector:
  matchLabels: {{- include "arqonbus.selector" (dict "root" .root "role" .role) | nindent 4 }}
{{- end }}

{{- /* A rule without peers would admit everything, so an empty list renders no rule. */}}
{{- define "arqonbus.ingress" -}}
{{- if .from -}}
- from: {{- toYaml .from | nindent 4 }}
  ports: [{{ range $index, $port := .ports }}{{ if $index }}, {{ end }}{port: {{ $port }}}{{ end }}]
{{- end }}
{{- end }}

{{- define "arqonbus.networkPolicy" -}}
{{- $policy := .root.Values.networkPolicy }}
{{- $peers := dict }}
{{- range list "node" "shield" "console" "operator" }}
  {{- $_ := set $peers . (include "arqonbus.peerWithRole" (dict "root" $.root "role" .) | fromYaml) }}
{{- end -}}
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {{- include "arqonbus.metadata" . | nindent 2 }}
spec:
  podSelector:
    matchLabels: {{- include "arqonbus.selector" . | nindent 6 }}
  policyTypes: [Ingress, Egress]
  ingress:
    {{- if eq .role "node" }}
    {{- include "arqonbus.ingress" (dict "from" (list $peers.node) "ports" (list 7701)) | nindent 4 }}
    {{- include "arqonbus.ingress" (dict "from" (list $peers.shield $peers.operator) "ports" (list 7700)) | nindent 4 }}
    {{- include "arqonbus.ingress" (dict "from" $policy.administration "ports" (list 7700 7705)) | nindent 4 }}
    {{- if (.root.Values.kafka).enabled }}
    {{- include "arqonbus.ingress" (dict "from" $policy.kafka "ports" (list 9092)) | nindent 4 }}
    {{- end }}
    {{- if (.root.Values.console).enabled }}
    {{- include "arqonbus.ingress" (dict "from" (list $peers.console) "ports" (list 7700 7705)) | nindent 4 }}
    {{- end }}
    {{- else if eq .role "shield" }}
    {{- include "arqonbus.ingress" (dict "from" $policy.clients "ports" (list 7710)) | nindent 4 }}
    {{- end }}
    {{- if eq .role "console" }}
    {{- include "arqonbus.ingress" (dict "from" $policy.console "ports" (list 7715)) | nindent 4 }}
    {{- else }}
    {{- include "arqonbus.ingress" (dict "from" $policy.monitoring "ports" (list 7720)) | nindent 4 }}
    {{- end }}
  egress:
    - to: {{- list $peers.node | toYaml | nindent 8 }}
      ports: [{port: {{ eq .role "node" | ternary 7701 7700 }}}{{ if eq .role "console" }}, {port: 7705}{{ end }}]
    # Any address, because the resolver may be a cache on the host, which no selector matches.
    - ports: [{port: 53, protocol: UDP}, {port: 53, protocol: TCP}]
    {{- with .values.egress }}{{ toYaml . | nindent 4 }}{{ end }}
{{- end }}
{{- if .Values.networkPolicy.enabled }}
{{- include "arqonbus.each" (dict "root" . "template" "arqonbus.networkPolicy") }}
{{- end }}
