{{- $labels := dict "app.kubernetes.io/instance" .Release.Name "app.kubernetes.io/name" "palisade-node" | toJson }}
{{- $directory := printf "%s/plugins/palisade.csi" .Values.kubeletDir }}
apiVersion: apps/v1
kind: DaemonSet
metadata:
  name: {{ .Release.Name }}-node
spec:
  selector:
    matchLabels: {{ $labels }}
  template:
    metadata:
      labels: {{ $labels }}
    spec:
      serviceAccountName: {{ .Release.Name }}-node
      automountServiceAccountToken: {{ or .Values.eviction.enabled .Values.hosts.setup }}
      priorityClassName: system-node-critical
      hostPID: true
      imagePullSecrets: {{ toJson .Values.imagePullSecrets }}
      nodeSelector: {{ toJson .Values.nodeSelector }}
      tolerations:
        - operator: Exists
      {{- if .Values.hosts.setup }}
      initContainers:
        - name: setup
          {{- include "palisade.driver" . | nindent 10 }}
          securityContext: {privileged: true}
          terminationMessagePolicy: FallbackToLogsOnError
          args:
            - setup
            - --secret={{ .Release.Name }}-nodes
            {{- with .Values.hosts.pool }}
            - {{ printf "--pool=%s" . | replace "$" "$$" | quote }}
            {{- end }}
      {{- end }}
      containers:
        - name: driver
          {{- include "palisade.driver" . | nindent 10 }}
          securityContext: {privileged: true}
          args:
            - --node
            - --enter-host
            - --socket={{ $directory }}/csi.sock
            - --prefix={{ .Values.prefix }}
            {{- if .Values.eviction.enabled }}
            - --evict-after={{ .Values.eviction.afterSeconds }}
            {{- end }}
            {{- if .Values.hosts.setup }}
            - --secret={{ .Release.Name }}-nodes
            - --address=$(HOST_IP)
            {{- end }}
          env:
            - {name: HOST_IP, valueFrom: {fieldRef: {fieldPath: status.hostIP}}}
            - {name: LOGNAME, value: kubernetes}
        - {{- include "palisade.sidecar" (list .Values "registrar") | nindent 10 }}
          args:
            - --csi-address=/csi/csi.sock
            - --kubelet-registration-path={{ $directory }}/csi.sock
          volumeMounts:
            - {name: socket, mountPath: /csi}
            - {name: registration, mountPath: /registration}
      volumes:
        - name: socket
          hostPath: {path: "{{ $directory }}", type: DirectoryOrCreate}
        - name: registration
          hostPath: {path: "{{ .Values.kubeletDir }}/plugins_registry", type: Directory}
