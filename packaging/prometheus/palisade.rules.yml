# Alerts for resources of Palisade and DRBD, on the metrics of 'palisade metrics'. Those without 'palisade_' in them also
# work with drbd-reactor, if it has 'enums = true'.
groups:
  - name: palisade
    rules:
      - alert: PalisadeSplitBrain
        expr: palisade_connection_split_brain == 1
        labels: {severity: critical}
        annotations:
          summary: "Split brain of {{ $labels.name }} with {{ $labels.conn_name }}"
          description: "Both nodes wrote alone, and the changes of one will be lost. See 'Split brain' in operate.md."
      - alert: PalisadeEngineDown
        expr: palisade_engine_up == 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "The engine of {{ $labels.name }} is dead or hangs on {{ $labels.instance }}"
          description: "The resource has no other metrics there. Run 'palisade explain' on that node."
      - alert: PalisadeNoQuorum
        expr: drbd_device_quorum == 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.name }} has no quorum on {{ $labels.instance }}"
          description: "Too few of its nodes are connected. This one must not write."
      - alert: PalisadeFrozen
        expr: drbd_resource_suspended == 1
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "The I/O of {{ $labels.name }} is frozen on {{ $labels.instance }}"
          description: "'palisade doctor' on that node says for what it waits."
      - alert: PalisadeDiskLost
        expr: drbd_device_unintentionaldiskless == 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.name }} has lost its disk on {{ $labels.instance }}"
          description: "The service goes on through the peers, without this copy."
      - alert: PalisadeNotCurrent
        expr: drbd_device_state{drbd_device_state=~"Inconsistent|Outdated|Consistent|Failed"} == 1
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.name }} is {{ $labels.drbd_device_state }} on {{ $labels.instance }}"
          description: "For an hour this node has had no current copy."
      - alert: PalisadePeerAway
        expr: drbd_connection_state{drbd_connection_state="Connected"} == 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.conn_name }} is not connected to {{ $labels.name }} on {{ $labels.instance }}"
          description: "There is one copy, or one vote, less."
      - alert: PalisadeDiffers
        expr: drbd_peerdevice_outofsync_bytes > 0 and on (instance, name, conn_name, volume) palisade_peerdevice_resync == 0 and on (instance, name, conn_name) drbd_connection_state{drbd_connection_state="Connected"} == 1
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.name }} differs from {{ $labels.conn_name }} in {{ $value | humanize1024 }}B"
          description: "A verify found differences, or a resync did not begin. Disconnect and connect the peer to resync it."
      - alert: PalisadeMetricsGone
        expr: up{job=~".*(palisade|drbd).*"} == 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} gives no metrics"
          description: "The node is away, or 'palisade-metrics' does not run there."
