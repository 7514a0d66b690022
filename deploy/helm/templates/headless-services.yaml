{{- define "arqonbus.headlessService" -}}
{{- if .hasAdminTls -}}
---
apiVersion: v1
kind: Service
metadata:
  name: {{ .name }}-headless
  namespace: {{ .root.Release.Namespace | quote }}
  labels:
    {{- include "arqonbus.labels" . | nindent 4 }}
    arqonbus/metrics: "true"
spec:
  clusterIP: None
  # Nodes must find each other to become ready, and Prometheus must see a pod that is not.
  publishNotReadyAddresses: true
  selector: {{- include "arqonbus.selector" . | nindent 4 }}
  ports:
    - {name: admin, port: 7720, targetPort: admin}
    {{- if eq .role "node" }}
    - {name: client, port: 7700, targetPort: client}
    - {name: peer, port: 7701, targetPort: peer}
    - {name: control, port: 7705, targetPort: control}
    {{- if (.root.Values.kafka).enabled }}
    - {name: kafka, port: 9092, targetPort: kafka}
    {{- end }}
    {{- end }}
{{- end }}
{{- end }}
{{- include "arqonbus.each" (dict "root" . "template" "arqonbus.headlessService") }}
