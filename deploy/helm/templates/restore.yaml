{{- /* Creates the claims that the nodes' StatefulSet would, and fills each from the backup. */}}
{{- define "arqonbus.restore" -}}
{{- $archive := .root.Values.archive }}
{{- if not .root.Release.IsInstall }}
  {{- fail "archive.restoreFrom is only for a new release; to start the restored nodes, set it to an empty string" }}
{{- else if not $archive.url }}
  {{- fail "archive.restoreFrom is set, but archive.url is empty; give the new cluster an unused URL" }}
{{- end }}
{{- range $ordinal := until (int .values.count) }}
{{- $pod := print $.name "-" $ordinal }}
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  name: data-{{ $pod }}
  namespace: {{ $.root.Release.Namespace | quote }}
  labels: {{- include "arqonbus.selector" $ | nindent 4 }}
  annotations: {helm.sh/resource-policy: keep}
spec:
  accessModes: [ReadWriteOnce]
  {{- with $.values.storage.className }}
  storageClassName: {{ quote . }}
  {{- end }}
  resources:
    requests: {storage: {{ $.values.storage.size }}}
---
apiVersion: batch/v1
kind: Job
metadata: {{- include "arqonbus.metadata" (merge (dict "name" (print $pod "-restore")) $) | nindent 2 }}
spec:
  backoffLimit: 0
  template:
    {{- include "arqonbus.pod" $ | nindent 4 }}
        - name: data
          persistentVolumeClaim: {claimName: data-{{ $pod }}}
      restartPolicy: Never
      {{- include "arqonbus.antiAffinity" $ | nindent 6 }}
      containers:
        - name: restore
          image: {{ include "arqonbus.image" (dict "root" $.root "image" $.root.Values.image "key" "image") | quote }}
          {{- $command := list "cluster" "restore" "--config=/etc/arqonbus/config.toml" (print "--node=" $pod) (print "--from=" $archive.restoreFrom) }}
          args: {{ concat $command ($archive.restoreOptions | default list) | toJson }}
          volumeMounts:
            - {name: config, mountPath: /etc/arqonbus, readOnly: true}
            - {name: data, mountPath: /var/lib/arqonbus}
          {{- include "arqonbus.container" $.values | nindent 10 }}
{{- end }}
{{- end }}
{{- if (.Values.archive).restoreFrom }}
{{- include "arqonbus.each" (dict "root" . "role" "node" "template" "arqonbus.restore") }}
{{- end }}
