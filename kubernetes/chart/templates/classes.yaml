{{- /* Volumes outlive a release, so this also checks a new installation. */}}
{{- $used := list }}
{{- range lookup "v1" "PersistentVolume" "" "" | dig "items" list }}
{{- if eq (dig "csi" "driver" "" .spec) "palisade.csi" }}
{{- $used = splitList "." .spec.csi.volumeHandle | first | append $used | uniq }}
{{- end }}
{{- end }}
{{- if and $used (not (has .Values.prefix $used)) }}
{{- printf "'prefix' must stay '%s', or the driver would not find its volumes" (first $used) | fail }}
{{- end }}
{{- $installed := lookup "storage.k8s.io/v1" "CSIDriver" "" "palisade.csi" | dig "metadata" "annotations" dict }}
{{- $pool := get $installed "palisade.csi/pool" | default .Values.hosts.pool }}
{{- if and .Values.hosts.pool (ne $pool .Values.hosts.pool) }}
{{- printf "'hosts.pool' must stay '%s', or be empty; to change a node's pool, edit its /etc/palisade/pools.toml" $pool | fail }}
{{- end }}
apiVersion: storage.k8s.io/v1
kind: CSIDriver
metadata:
  name: palisade.csi
  annotations:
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
# Otherwise the scheduler could choose a node without the driver, and the claim would wait for it.
allowedTopologies:
  - matchLabelExpressions: [{key: palisade.csi/member, values: ["true"]}]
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
