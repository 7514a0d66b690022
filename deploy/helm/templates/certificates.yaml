{{- define "arqonbus.certificate" -}}
{{- if and .hasTls (not .values.tlsSecret) -}}
{{- $domain := include "arqonbus.domain" .root -}}
---
apiVersion: cert-manager.io/v1
kind: Certificate
metadata: {{- include "arqonbus.metadata" . | nindent 2 }}
spec:
  secretName: {{ .tlsSecret }}
  issuerRef: {{- toYaml .root.Values.certManager.issuerRef | nindent 4 }}
  privateKey: {algorithm: ECDSA, size: 256, encoding: PKCS8, rotationPolicy: Always}
  # Only nodes may authenticate to the peer port.
  usages: [digital signature, server auth{{ if eq .role "node" }}, client auth{{ end }}]
  dnsNames:
    - {{ .name }}.{{ $domain }}
    {{- if eq .role "node" }}
    - "*.{{ .name }}-headless.{{ $domain }}"
    {{- end }}
    {{- range .values.hosts }}
    - {{ quote . }}
    {{- end }}
{{- end }}
{{- end }}
{{- if .Values.certManager.issuerRef }}
{{- include "arqonbus.each" (dict "root" . "template" "arqonbus.certificate") }}
{{- end }}
