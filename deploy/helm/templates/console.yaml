{{- define "arqonbus.console" -}}
{{- if and .root.Values.networkPolicy.console (not .hasTls) }}
  {{- fail (printf "networkPolicy.console admits connections, but with console.url %s their tokens would be unencrypted; set an https:// URL" .values.url) }}
{{- end -}}
apiVersion: apps/v1
kind: Deployment
metadata: {{- include "arqonbus.metadata" . | nindent 2 }}
spec:
  replicas: {{ dig "replicas" 1 .values }}
  strategy:
    type: RollingUpdate
    rollingUpdate: {maxUnavailable: 0, maxSurge: 1}
  selector:
    matchLabels: {{- include "arqonbus.selector" . | nindent 6 }}
  template:
    {{- include "arqonbus.pod" . | nindent 4 }}
      containers:
        - name: console
          image: {{ include "arqonbus.image" (dict "root" .root "image" .root.Values.image "key" "image") | quote }}
          args:
            - console
            - --server={{ include "arqonbus.servers" .root }}
            - --ca=/etc/arqonbus/ca.crt
            - --log-json
            - --listen={{ include "arqonbus.anyAddress" .root }}:7715
            - {{ print "--url=" .values.url | quote }}
            {{- if .hasTls }}
            - --certificate-file=/etc/arqonbus/tls.crt
            - --key-file=/etc/arqonbus/tls.key
            {{- end }}
          ports:
            - {name: console, containerPort: 7715}
          volumeMounts:
            - {name: config, mountPath: /etc/arqonbus, readOnly: true}
            - {name: tmp, mountPath: /tmp}
          # An ingress keeps sending requests for a moment after the pod starts to terminate.
          lifecycle:
            preStop:
              sleep: {seconds: 5}
          {{- include "arqonbus.container" .values | nindent 10 }}
          {{- include "arqonbus.probes" . | nindent 10 }}
---
{{- $scheme := ternary "https" "http" .hasTls }}
apiVersion: v1
kind: Service
metadata:
  {{- include "arqonbus.metadata" . | nindent 2 }}
  {{- with (.values.service).annotations }}
  annotations: {{- toYaml . | nindent 4 }}
  {{- end }}
spec:
  selector: {{- include "arqonbus.selector" . | nindent 4 }}
  ports:
    - {name: {{ $scheme }}, appProtocol: {{ $scheme }}, port: 7715, targetPort: console}
{{- end }}
{{- include "arqonbus.each" (dict "root" . "role" "console" "template" "arqonbus.console") }}
