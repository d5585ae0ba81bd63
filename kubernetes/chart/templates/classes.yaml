{{- $installed := lookup "storage.k8s.io/v1" "CSIDriver" "" "palisade.csi" | dig "metadata" "annotations" dict }}
{{- $prefix := get $installed "palisade.csi/prefix" | default .Values.prefix }}
{{- if ne $prefix .Values.prefix }}
{{- printf "'prefix' must stay '%s', or the driver would not find its volumes" $prefix | fail }}
{{- end }}
{{- $pool := get $installed "palisade.csi/pool" | default .Values.hosts.pool }}
{{- if and .Values.hosts.pool (ne $pool .Values.hosts.pool) }}
{{- printf "'hosts.pool' must stay '%s', or be empty; to change a node's pool, edit its /etc/palisade/pools.toml" $pool | fail }}
{{- end }}
apiVersion: storage.k8s.io/v1
kind: CSIDriver
metadata:
  name: palisade.csi
  annotations:
    palisade.csi/prefix: {{ .Values.prefix | quote }}
    palisade.csi/pool: {{ .Values.hosts.pool | quote }}
spec:
  # A node attaches what it stages, and the roster allows only one writer.
  attachRequired: false
  fsGroupPolicy: File
{{- with .Values.storageClass }}
{{- if .name }}
---
apiVersion: storage.k8s.io/v1
kind: StorageClass
metadata:
  name: {{ .name }}
  annotations:
    storageclass.kubernetes.io/is-default-class: {{ .default | quote }}
provisioner: palisade.csi
allowVolumeExpansion: true
volumeBindingMode: WaitForFirstConsumer
{{- with .parameters }}
parameters:
  {{- range $key, $value := . }}
  {{ $key }}: {{ $value | quote }}
  {{- end }}
{{- end }}
{{- if include "palisade.snapshots" $ }}
---
apiVersion: snapshot.storage.k8s.io/v1
kind: VolumeSnapshotClass
metadata:
  name: {{ .name }}
driver: palisade.csi
deletionPolicy: Delete
{{- end }}
{{- end }}
{{- end }}
