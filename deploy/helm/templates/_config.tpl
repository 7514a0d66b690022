{{/* Helm reads every number as a float, which toToml writes as 4.0. JSON scalars are valid TOML, and 4 stays 4. */}}
{{- define "arqonbus.tomlValue" -}}
{{- $parts := list }}
{{- if kindIs "map" . }}
  {{- range $key, $value := . }}
    {{- $parts = append $parts (include "arqonbus.tomlPair" (list $key $value)) }}
  {{- end }}
  {{- printf "{ %s }" (join ", " $parts) }}
{{- else if kindIs "slice" . }}
  {{- range . }}{{ $parts = append $parts (include "arqonbus.tomlValue" .) }}{{ end }}
  {{- printf "[%s]" (join ", " $parts) }}
{{- else }}
  {{- toJson . }}
{{- end }}
{{- end }}

{{- define "arqonbus.tomlPair" -}}
{{- $key := first . }}
{{- if regexMatch "^[A-Za-z0-9_-]+$" $key }}{{ $key }}{{ else }}{{ toJson $key }}{{ end }} = {{ include "arqonbus.tomlValue" (last .) }}
{{- end }}

{{/* Takes the keys that the chart sets (own), the user's (config), and the key of the latter for error messages. */}}
{{- define "arqonbus.toml" -}}
{{- $config := deepCopy (.config | default dict) }}
{{- range $key, $own := .own }}
  {{- $taken := list }}
  {{- if and (kindIs "map" $own) (kindIs "map" (get $config $key)) }}
    {{- range keys $own }}
      {{- if hasKey (get $config $key) . }}{{ $taken = append $taken (print $key "." .) }}{{ end }}
    {{- end }}
  {{- else if hasKey $config $key }}
    {{- $taken = list $key }}
  {{- end }}
  {{- range $taken }}{{ fail (printf "%s.%s is set by the chart; remove it" $.key .) }}{{ end }}
{{- end }}
{{- $config = mergeOverwrite $config .own }}
{{- range $key, $value := $config }}
{{- if not (kindIs "map" $value) }}
{{ include "arqonbus.tomlPair" (list $key $value) }}
{{- end }}
{{- end }}
{{- range $section, $table := $config }}
{{- if kindIs "map" $table }}

[{{ $section }}]
{{- range $key, $value := $table }}
{{ include "arqonbus.tomlPair" (list $key $value) }}
{{- end }}
{{- end }}
{{- end }}
{{- end }}

{{/* Without the peers: pods carry a checksum of this text, and adding nodes must not restart the others. */}}
{{- define "arqonbus.config.node" -}}
{{- $any := include "arqonbus.anyAddress" .root }}
{{- $own := dict
  "data" "/var/lib/arqonbus"
  "dev" false
  "cluster_secret_file" "cluster.secret"
  "listen" (dict "client" (print $any ":7700") "peer" (print $any ":7701") "control" (print $any ":7705") "admin" (print $any ":7720"))
  "tls" (dict "certificate_file" "tls.crt" "key_file" "tls.key" "ca_file" "ca.crt")
  "admin" (dict "token_file" "admin.token" "tls" true) }}
{{- if eq .root.Values.stage "production" }}
  {{- $_ := set $own "auth" (dict "require_approval" true) }}
{{- end }}
{{- if (.root.Values.kafka).enabled }}
  {{- $_ := set $own "kafka" (dict "listen" (print $any ":9092")) }}
{{- end }}
{{- if (.root.Values.archive).url }}
  {{- $archive := dict "credentials_file" "archive.credentials" "key_file" "backup.key" }}
  {{- if .root.Values.archive.serviceAccount }}
    {{- $archive = dict "cloud_credentials" true "key_file" "backup.key" }}
  {{- end }}
  {{- range $key, $value := pick .root.Values.archive "url" "endpoint" "region" }}
    {{- if $value }}{{ $_ := set $archive $key $value }}{{ end }}
  {{- end }}
  {{- $_ := set $own "archive" $archive }}
{{- end }}
{{- $config := merge (deepCopy (.values.config | default dict)) (dict "cluster" .root.Release.Name) }}
{{- include "arqonbus.toml" (dict "own" $own "config" $config "key" "nodes.config") }}
{{- end }}

{{- define "arqonbus.peers" -}}
{{- range $ordinal := until (int .Values.nodes.count) }}
{{- $host := include "arqonbus.nodeHost" (dict "root" $ "ordinal" $ordinal) }}

[[peers]]
node = {{ add1 $ordinal }}
client = "{{ $host }}:7700"
peer = "{{ $host }}:7701"
control = "{{ $host }}:7705"
{{- end }}
{{- end }}

{{- define "arqonbus.config.shield" -}}
{{- $any := include "arqonbus.anyAddress" .root }}
{{- $own := dict
  "listen" (print $any ":7710")
  "admin" (print $any ":7720")
  "admin_token_file" "admin.token"
  "admin_tls" true
  "dev" false
  "servers" (include "arqonbus.servers" .root | splitList ",")
  "spine" (dict "token_file" "token")
  "tls" (dict "certificate_file" "tls.crt" "key_file" "tls.key" "ca_file" "ca.crt") }}
{{- with dig "config" "auth" "audience" "" .root.Values.nodes }}
  {{- $_ := set $own "auth" (dict "audience" .) }}
{{- end }}
{{- include "arqonbus.toml" (dict "own" $own "config" .values.config "key" "shields.config") }}
{{- end }}

{{- define "arqonbus.config.operator" -}}
{{- $any := include "arqonbus.anyAddress" .root }}
{{- $type := .values.type | default .key }}
{{- $own := dict
  "servers" (include "arqonbus.servers" .root | splitList ",")
  "ca_file" "ca.crt"
  "token_file" "token"
  "version" .values.version
  "stage" .root.Values.stage }}
{{- if has .values.kind (list "http" "grpc") }}
  {{- $_ := set $own "operator_type" $type }}
{{- end }}
{{- if .hasAdmin }}
  {{- $own = merge $own (dict "admin_listen" (print $any ":7720") "dev" false) }}
{{- end }}
{{- if .hasAdminTls }}
  {{- $own = merge $own (dict "admin_token_file" "admin.token" "admin_certificate_file" "tls.crt" "admin_key_file" "tls.key") }}
{{- end }}
{{- $config := merge (deepCopy (.values.config | default dict)) (dict "operator_id" .key "jobs_topic" (print $type ".jobs")) }}
{{- include "arqonbus.toml" (dict "own" $own "config" $config "key" (printf "operators.%s.config" .key)) }}
{{- end }}
