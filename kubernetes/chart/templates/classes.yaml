apiVersion: storage.k8s.io/v1
kind: CSIDriver
metadata:
  name: palisade.csi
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
