{{/* The start of a pod template, up to its containers. The chart's part of it meets the restricted Pod Security Standard. */}}
{{- define "arqonbus.pod" -}}
metadata:
  labels: {{- include "arqonbus.selector" . | nindent 4 }}
  annotations:
    {{- if ne .role "console" }}
    checksum/config: {{ include (print "arqonbus.config." .role) . | sha256sum | quote }}
    {{- end }}
    {{- with .values.podAnnotations }}{{ toYaml . | nindent 4 }}{{ end }}
spec:
  automountServiceAccountToken: false
  {{- if and (eq .role "node") (.root.Values.archive).url (.root.Values.archive).serviceAccount }}
  serviceAccountName: {{ quote .root.Values.archive.serviceAccount }}
  {{- end }}
  enableServiceLinks: false
  securityContext:
    runAsNonRoot: true
    runAsUser: 10001
    runAsGroup: 10001
    fsGroup: 10001
    fsGroupChangePolicy: OnRootMismatch
    seccompProfile: {type: RuntimeDefault}
  {{- with .root.Values.imagePullSecrets }}
  imagePullSecrets: {{- toYaml . | nindent 4 }}
  {{- end }}
  {{- with pick .values "nodeSelector" "tolerations" "priorityClassName" "runtimeClassName" }}{{ toYaml . | nindent 2 }}{{ end }}
  topologySpreadConstraints:
    {{- range list "topology.kubernetes.io/zone" "kubernetes.io/hostname" }}
    - topologyKey: {{ . }}
      maxSkew: 1
      whenUnsatisfiable: {{ eq . ($.values.zoneLabel | default "") | ternary "DoNotSchedule" "ScheduleAnyway" }}
      labelSelector:
        matchLabels: {{- include "arqonbus.selector" $ | nindent 10 }}
    {{- end }}
  volumes:
    # Not mounted with subPath, so that renewed certificates and tokens reach the running process.
    - name: config
      projected:
        defaultMode: 0440
        sources:
          {{- if ne .role "console" }}
          - configMap: {name: {{ .name }}}
          - secret: {name: {{ quote .secret }}}
          {{- end }}
          - secret:
              name: {{ .root.Values.nodes.tlsSecret | default (print .root.Release.Name "-node-tls") | quote }}
              items: [{key: ca.crt, path: ca.crt}]
          {{- if .hasTls }}
          - secret:
              name: {{ quote .tlsSecret }}
              items: [{key: tls.crt, path: tls.crt}, {key: tls.key, path: tls.key}]
          {{- end }}
          {{- if eq .role "node" }}
          {{- /* Also without an archive: a running pod gets a new configuration, and must find the files that it names. */}}
          - secret:
              optional: {{ empty (.root.Values.archive).url }}
              name: {{ (.root.Values.archive).secret | default (print .root.Release.Name "-archive") | quote }}
              items:
                {{- if not (.root.Values.archive).serviceAccount }}
                - {key: credentials, path: archive.credentials}
                {{- end }}
                - {key: backup.key, path: backup.key}
          {{- end }}
    {{- if has .role (list "operator" "console") }}
    - name: tmp
      emptyDir: {sizeLimit: 1Gi}
    {{- end }}
    {{- with .values.volumes }}{{ toYaml . | nindent 4 }}{{ end }}
{{- end }}

{{/* Takes the values of a container. */}}
{{- define "arqonbus.container" -}}
securityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities: {drop: [ALL]}
{{- with .resources }}
resources: {{- toYaml . | nindent 2 }}
{{- end }}
{{- end }}

{{- define "arqonbus.probes" -}}
{{- $scheme := ternary "HTTPS" "HTTP" .hasTls -}}
{{- $port := ternary "admin" "console" .hasAdmin -}}
{{- /* A node checks its logs before it opens the port, which can take minutes after a crash. */ -}}
startupProbe:
  httpGet: {path: /healthz, port: {{ $port }}, scheme: {{ $scheme }}}
  periodSeconds: 2
  timeoutSeconds: 2
  failureThreshold: 900
livenessProbe:
  httpGet: {path: /healthz, port: {{ $port }}, scheme: {{ $scheme }}}
  periodSeconds: 10
  timeoutSeconds: 5
  failureThreshold: 6
readinessProbe:
  httpGet: {path: /readyz, port: {{ $port }}, scheme: {{ $scheme }}}
  periodSeconds: 2
  timeoutSeconds: 2
{{- end }}

{{- define "arqonbus.antiAffinity" -}}
{{- if eq .values.antiAffinity "required" -}}
affinity:
  podAntiAffinity:
    requiredDuringSchedulingIgnoredDuringExecution:
      - topologyKey: kubernetes.io/hostname
        labelSelector:
          matchLabels: {{- include "arqonbus.selector" . | nindent 12 }}
{{- end }}
{{- end }}
