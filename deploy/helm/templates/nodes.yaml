{{- define "arqonbus.nodes" -}}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  {{- include "arqonbus.metadata" . | nindent 2 }}
  # For deploy/scripts.
  annotations:
    arqonbus/domain: {{ include "arqonbus.domain" .root | quote }}
    arqonbus/tls-secret: {{ quote .tlsSecret }}
spec:
  replicas: {{ empty (.root.Values.archive).restoreFrom | ternary .values.count 0 }}
  serviceName: {{ .name }}-headless
  # No node is ready before a quorum is up, so an ordered start would never finish.
  podManagementPolicy: Parallel
  # RollingUpdate ignores the disruption budget and cannot ask a node whether the cluster can spare it.
  # deploy/scripts/roll-nodes does both.
  updateStrategy: {type: OnDelete}
  persistentVolumeClaimRetentionPolicy: {whenDeleted: Retain, whenScaled: Retain}
  selector:
    matchLabels: {{- include "arqonbus.selector" . | nindent 6 }}
  template:
    {{- include "arqonbus.pod" . | nindent 4 }}
      # Each of the four steps of a shutdown may take 10 s.
      terminationGracePeriodSeconds: 60
      {{- include "arqonbus.antiAffinity" . | nindent 6 }}
      containers:
        - name: node
          image: {{ include "arqonbus.image" (dict "root" .root "image" .root.Values.image "key" "image") | quote }}
          args: [node, --config, /etc/arqonbus/config.toml]
          env:
            - name: ARQON_NODE
              valueFrom:
                fieldRef: {fieldPath: metadata.name}
            {{- if and .values.zones .values.zoneLabel }}
            {{- fail "set either nodes.zones or nodes.zoneLabel, not both" }}
            {{- else if .values.zones }}
            {{- if lt (len .values.zones) (int .values.count) }}{{ fail "nodes.zones needs one zone for each node" }}{{ end }}
            - name: ARQON_ZONE
              value: {{ join "," .values.zones | quote }}
            {{- else if .values.zoneLabel }}
            - name: ARQON_ZONE
              valueFrom:
                fieldRef: {fieldPath: "metadata.labels['{{ .values.zoneLabel }}']"}
            {{- end }}
          ports:
            - {name: client, containerPort: 7700}
            - {name: peer, containerPort: 7701}
            - {name: control, containerPort: 7705}
            - {name: admin, containerPort: 7720}
            {{- if (.root.Values.kafka).enabled }}
            - {name: kafka, containerPort: 9092}
            {{- end }}
          volumeMounts:
            - {name: config, mountPath: /etc/arqonbus, readOnly: true}
            - {name: data, mountPath: /var/lib/arqonbus}
          {{- include "arqonbus.container" .values | nindent 10 }}
          {{- include "arqonbus.probes" . | nindent 10 }}
  volumeClaimTemplates:
    - apiVersion: v1
      kind: PersistentVolumeClaim
      metadata: {name: data}
      spec:
        accessModes: [ReadWriteOnce]
        {{- with .values.storage.className }}
        storageClassName: {{ quote . }}
        {{- end }}
        resources:
          requests: {storage: {{ .values.storage.size }}}
---
# For administration, KEDA and the first connection of a Kafka client: any node that is ready.
apiVersion: v1
kind: Service
metadata: {{- include "arqonbus.metadata" . | nindent 2 }}
spec:
  selector: {{- include "arqonbus.selector" . | nindent 4 }}
  ports:
    - {name: client, port: 7700, targetPort: client}
    - {name: control, port: 7705, targetPort: control}
    {{- if (.root.Values.kafka).enabled }}
    - {name: kafka, port: 9092, targetPort: kafka}
    {{- end }}
    - {name: admin, port: 7720, targetPort: admin}
{{- end }}
{{- include "arqonbus.each" (dict "root" . "role" "node" "template" "arqonbus.nodes") }}
