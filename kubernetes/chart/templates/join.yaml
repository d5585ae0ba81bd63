{{- if .Values.hosts.setup }}
# The nodes fill it. An account that can change it can get an invitation, and with that root on all of them.
apiVersion: v1
kind: Secret
metadata:
  name: {{ .Release.Name }}-nodes
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: {{ .Release.Name }}-node
rules:
  - {apiGroups: [""], resources: [secrets], resourceNames: [{{ .Release.Name }}-nodes], verbs: [get, update]}
---
{{ include "palisade.binding" (list .Release "Role" "node") }}
{{- end }}
