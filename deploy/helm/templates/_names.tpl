{{/*
A component is the nodes, the Shields, the console or one operator. Most templates take it as a dict:
  root    the chart's context
  role    node, shield, console or operator
  name    of its objects
  values  its part of the values
  secret, tlsSecret
  hasAdmin, hasAdminTls    whether it has an admin port, and whether that serves metrics over TLS
  hasTls  whether it has a certificate
*/}}
{{- define "arqonbus.components" -}}
{{- $release := .Release.Name }}
{{- $all := list
  (dict "role" "node" "name" (print $release "-node") "values" .Values.nodes "hasAdmin" true "hasAdminTls" true)
  (dict "role" "shield" "name" (print $release "-shield") "values" .Values.shields "hasAdmin" true "hasAdminTls" true) }}
{{- /* After `helm upgrade --reuse-values` from a chart without the console, its defaults in values.yaml are missing. */}}
{{- if (.Values.console).enabled }}
  {{- $values := merge (deepCopy .Values.console) (dict "url" "http://localhost:7715") }}
  {{- $all = append $all (dict
    "role" "console" "name" (print $release "-console") "values" $values
    "hasAdmin" false "hasAdminTls" false "hasTls" (hasPrefix "https://" $values.url)) }}
{{- end }}
{{- range $name, $operator := .Values.operators }}
  {{- $hasAdmin := ne $operator.kind "custom" }}
  {{- /* A token names one version, and the old and the new pods run side by side during a rollout. */}}
  {{- $version := regexReplaceAll "[^a-z0-9.]+" (lower $operator.version) "-" }}
  {{- $all = append $all (dict
    "role" "operator" "name" (print $release "-operator-" $name) "key" $name "values" $operator
    "secret" (printf "%s-operator-%s-%s" $release $name $version)
    "hasAdmin" $hasAdmin "hasAdminTls" (and $hasAdmin $.Values.serviceMonitor.enabled)) }}
{{- end }}
{{- range $all }}
  {{- $_ := set . "secret" (.values.secret | default .secret | default .name) }}
  {{- $_ := set . "tlsSecret" (.values.tlsSecret | default (print .name "-tls")) }}
  {{- $_ := set . "hasTls" (or .hasTls .hasAdminTls) }}
{{- end }}
{{- toJson $all }}
{{- end }}

{{/* Renders the named template for each component, or for those with the given role. */}}
{{- define "arqonbus.each" -}}
{{- range include "arqonbus.components" .root | fromJsonArray }}
{{- if or (not $.role) (eq .role $.role) }}
{{ include $.template (set . "root" $.root) }}
{{- end }}
{{- end }}
{{- end }}

{{- define "arqonbus.releaseSelector" -}}
app.kubernetes.io/name: arqonbus
app.kubernetes.io/instance: {{ .Release.Name | quote }}
{{- end }}

{{- define "arqonbus.selector" -}}
{{ include "arqonbus.releaseSelector" .root }}
app.kubernetes.io/component: {{ .role }}
{{- with .key }}
arqonbus/operator: {{ quote . }}
{{- end }}
{{- end }}

{{/* Pods do not get these labels, or every new chart version would restart them. */}}
{{- define "arqonbus.labels" -}}
{{ include "arqonbus.selector" . }}
app.kubernetes.io/managed-by: {{ .root.Release.Service }}
helm.sh/chart: {{ print .root.Chart.Name "-" .root.Chart.Version | replace "+" "_" }}
{{- end }}

{{- define "arqonbus.metadata" -}}
name: {{ .name }}
namespace: {{ .root.Release.Namespace | quote }}
labels: {{- include "arqonbus.labels" . | nindent 2 }}
{{- end }}

{{- define "arqonbus.domain" -}}
{{ .Release.Namespace }}.svc.{{ .Values.clusterDomain }}
{{- end }}

{{- define "arqonbus.anyAddress" -}}
{{ if .Values.ipv6 }}[::]{{ else }}0.0.0.0{{ end }}
{{- end }}

{{- define "arqonbus.nodeHost" -}}
{{ .root.Release.Name }}-node-{{ .ordinal }}.{{ .root.Release.Name }}-node-headless.{{ include "arqonbus.domain" .root }}
{{- end }}

{{/* Clients discover the other nodes. A fixed list means that adding nodes restarts no Shield or operator. */}}
{{- define "arqonbus.servers" -}}
{{- range until 3 }}{{ if . }},{{ end }}{{ include "arqonbus.nodeHost" (dict "root" $ "ordinal" .) }}:7700{{ end }}
{{- end }}

{{/* Takes root, image, and the key of the image for error messages. */}}
{{- define "arqonbus.image" -}}
{{- if .image.digest -}}
{{ .image.repository }}@{{ .image.digest }}
{{- else if eq .root.Values.stage "production" -}}
{{ fail (printf "%s.digest is empty, but production requires pinned images; set it to the sha256 digest of %s" .key .image.repository) }}
{{- else -}}
{{ .image.repository }}:{{ .image.tag | default .root.Chart.AppVersion }}
{{- end }}
{{- end }}
