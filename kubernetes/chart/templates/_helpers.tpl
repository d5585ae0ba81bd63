{{- define "palisade.snapshots" -}}
{{ if .Capabilities.APIVersions.Has "snapshot.storage.k8s.io/v1" }}true{{ end }}
{{- end }}

{{- define "palisade.driver" -}}
image: {{ required "set 'image' to the result of 'make image-csi'" .Values.image | quote }}
imagePullPolicy: {{ .Values.imagePullPolicy }}
resources: {requests: {cpu: 10m, memory: 32Mi}}
{{- end }}

{{/* Only root can use the sockets, and SELinux denies them to ordinary containers. */}}
{{- define "palisade.confined" -}}
securityContext:
  runAsUser: 0
  seLinuxOptions: {type: spc_t}
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities: {drop: [ALL]}
{{- end }}

{{/* Its argument is a list of the values and the sidecar's key. */}}
{{- define "palisade.sidecar" -}}
{{- $values := first . -}}
name: {{ last . }}
image: "{{ required "set 'sidecars.repository'; see values.yaml" $values.sidecars.repository }}/{{ get $values.sidecars (last .) }}"
imagePullPolicy: {{ $values.imagePullPolicy }}
resources: {requests: {cpu: 10m, memory: 32Mi}}
{{ include "palisade.confined" . }}
{{- end }}

{{/* Its argument is a list of the release, the kind of role, and the account. */}}
{{- define "palisade.binding" -}}
{{- $name := printf "%s-%s" (first .).Name (last .) -}}
apiVersion: rbac.authorization.k8s.io/v1
kind: {{ index . 1 }}Binding
metadata:
  name: {{ $name }}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: {{ index . 1 }}, name: {{ $name }}}
subjects:
  - {kind: ServiceAccount, name: {{ $name }}, namespace: {{ (first .).Namespace | quote }}}
{{- end }}
