{{- define "arqonbus.operator" -}}
{{- $key := print "operators." .key }}
{{- $isShim := has .values.kind (list "http" "grpc") }}
{{- $image := dict "root" .root "image" .root.Values.image "key" "image" }}
{{- $drain := dig "config" "drain_ms" 0 (deepCopy .values) }}
{{- $drain = kindIs "string" $drain | ternary $drain (printf "%dms" (int64 $drain)) }}
{{- $grace := .values.terminationGracePeriodSeconds | default 150 | int64 }}
{{- $epoch := toDate "2006" "2000" }}
{{- if ge (sub (dateModify (nospace $drain) $epoch | unixEpoch | int64) (unixEpoch $epoch | int64)) $grace }}
  {{- fail (printf "%s.config.drain_ms is %s, but the pod is killed after %d s; raise %s.terminationGracePeriodSeconds" $key $drain $grace $key) }}
{{- end }}
{{- $hasHook := pick (.values.config | default dict) "silence_url" "silence_method" }}
{{- $drain = hasKey (.values.config | default dict) "drain_ms" | ternary $drain "20s" }}
{{- if and $hasHook (ge (sub (dateModify (nospace $drain) $epoch | unixEpoch | int64) (unixEpoch $epoch | int64)) (sub $grace 30)) }}
  {{- fail (printf "%s needs %s to drain and 30 s for its silence hook, but the pod is killed after %d s; raise %s.terminationGracePeriodSeconds" $key $drain $grace $key) }}
{{- end }}
{{- /* A new pod cannot start beside the old one while that has the only device, such as nvidia.com/gpu. */}}
{{- $update := dict "maxUnavailable" 0 "maxSurge" 1 }}
{{- range list .values (.values.worker | default dict) }}
  {{- range $resource, $amount := (.resources).limits }}
    {{- if and (contains "/" $resource) (ne (toString $amount) "0") }}
      {{- $update = dict "maxUnavailable" 1 "maxSurge" 0 }}
    {{- end }}
  {{- end }}
{{- end }}
{{- with .values.image }}{{ $image = dict "root" $.root "image" . "key" (print $key ".image") }}{{ end -}}
---
apiVersion: apps/v1
kind: Deployment
metadata:
  {{- include "arqonbus.metadata" . | nindent 2 }}
  annotations:
    arqonbus/version: {{ print (.values.type | default .key) "@" .values.version | quote }}
spec:
  {{- if not .values.autoscaling }}
  replicas: {{ dig "replicas" 1 .values }}
  {{- end }}
  # An unapproved version is ready until its first poll is refused. It must not replace an approved one meanwhile.
  minReadySeconds: 15
  strategy: {{- .values.strategy | default (dict "type" "RollingUpdate" "rollingUpdate" $update) | toYaml | nindent 4 }}
  selector:
    matchLabels: {{- include "arqonbus.selector" . | nindent 6 }}
  template:
    {{- include "arqonbus.pod" . | nindent 4 }}
      terminationGracePeriodSeconds: {{ $grace }}
      {{- with .values.worker }}
      # As a sidecar, the worker stops after the shim has drained its jobs.
      initContainers:
        - name: worker
          restartPolicy: Always
          image: {{ include "arqonbus.image" (dict "root" $.root "image" .image "key" (print $key ".worker.image")) | quote }}
          {{- with pick . "args" "env" }}{{ toYaml . | nindent 10 }}{{ end }}
          volumeMounts:
            - {name: tmp, mountPath: /tmp}
            {{- with .volumeMounts }}{{ toYaml . | nindent 12 }}{{ end }}
          {{- include "arqonbus.container" . | nindent 10 }}
      {{- end }}
      containers:
        - name: operator
          image: {{ include "arqonbus.image" $image | quote }}
          {{- if $isShim }}
          args: [operator, {{ .values.kind }}, --config, /etc/arqonbus/config.toml, --log-json]
          {{- else if eq .values.kind "daemon" }}
          args: [--config, /etc/arqonbus/config.toml]
          {{- else if .values.args }}
          args: {{ toJson .values.args }}
          {{- end }}
          env:
            - {name: ARQON_SERVER, value: {{ include "arqonbus.servers" .root | quote }}}
            - {name: ARQON_CA, value: /etc/arqonbus/ca.crt}
            - {name: ARQON_TOKEN_FILE, value: /etc/arqonbus/token}
            {{- with .values.env }}{{ toYaml . | nindent 12 }}{{ end }}
          volumeMounts:
            - {name: config, mountPath: /etc/arqonbus, readOnly: true}
            - {name: tmp, mountPath: /tmp}
            {{- with .values.volumeMounts }}{{ toYaml . | nindent 12 }}{{ end }}
          {{- include "arqonbus.container" .values | nindent 10 }}
          {{- if .hasAdmin }}
          ports:
            - {name: admin, containerPort: 7720}
          {{- include "arqonbus.probes" . | nindent 10 }}
          {{- end }}
{{- end }}
{{- include "arqonbus.each" (dict "root" . "role" "operator" "template" "arqonbus.operator") }}
