{{- define "arqonbus.configMap" -}}
{{- if ne .role "console" -}}
---
apiVersion: v1
kind: ConfigMap
metadata: {{- include "arqonbus.metadata" . | nindent 2 }}
data:
  config.toml: |
    {{- include (print "arqonbus.config." .role) . | trim | nindent 4 }}
    {{- if eq .role "node" }}{{ include "arqonbus.peers" .root | indent 4 | trimPrefix "    " }}{{ end }}
{{- end }}
{{- end }}
{{- include "arqonbus.each" (dict "root" . "template" "arqonbus.configMap") }}
