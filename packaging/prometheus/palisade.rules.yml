# Alerts for Palisade and DRBD resources, based on 'palisade monitor metrics'. Rules that use no 'palisade_' metric also
# work with drbd-reactor if it is configured with 'enums = true'.
groups:
  - name: palisade
    rules:
      - alert: PalisadeSplitBrain
        expr: palisade_connection_split_brain == 1
        labels: {severity: critical}
        annotations:
          summary: "Split brain on {{ $labels.name }} with {{ $labels.conn_name }}"
          description: "The nodes have diverged, and one side's changes will be lost. See split-brain.md."
      - alert: PalisadeEngineDown
        expr: palisade_engine_up == 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "The engine for {{ $labels.name }} is down or hung on {{ $labels.instance }}"
          description: "No other metrics are available for this resource. Run 'palisade explain' on that node."
      - alert: PalisadeNoQuorum
        expr: drbd_device_quorum == 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.name }} has no quorum on {{ $labels.instance }}"
          description: "Too few nodes are connected, so this node cannot write."
      - alert: PalisadeFrozen
        expr: drbd_resource_suspended == 1
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "I/O for {{ $labels.name }} is suspended on {{ $labels.instance }}"
          description: "Run 'palisade doctor' on that node to find the cause."
      - alert: PalisadeDiskLost
        expr: drbd_device_unintentionaldiskless == 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.name }} has lost its disk on {{ $labels.instance }}"
          description: "I/O continues through the peers, without this replica."
      - alert: PalisadeNotCurrent
        expr: drbd_device_state{drbd_device_state=~"Inconsistent|Outdated|Consistent|Failed"} == 1
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.name }} is {{ $labels.drbd_device_state }} on {{ $labels.instance }}"
          description: "The local disk has not been UpToDate for an hour."
      - alert: PalisadePeerAway
        expr: drbd_connection_state{drbd_connection_state="Connected"} == 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.name }} on {{ $labels.instance }} is not connected to {{ $labels.conn_name }}"
          description: "Redundancy is reduced."
      - alert: PalisadeDiffers
        expr: drbd_peerdevice_outofsync_bytes > 0 and on (instance, name, conn_name, volume) palisade_peerdevice_resync == 0 and on (instance, name, conn_name) drbd_connection_state{drbd_connection_state="Connected"} == 1
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.name }} is out of sync with {{ $labels.conn_name }} by {{ $value | humanize1024 }}B"
          description: "Online verify found differences, or a resync did not start. Reconnecting the peer resyncs it, but may overwrite the good replica. Run 'palisade explain' first."
      - alert: PalisadeScrubUndecided
        expr: palisade_device_scrub_undecided_bytes > 0
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.name }} has damaged data within {{ $value | humanize1024 }}B"
          description: "A scrub cannot tell which copy is right. 'palisade volume scrub show' names the files."
      - alert: PalisadeDiskRepaired
        expr: palisade_device_scrub_repairs > 0
        labels: {severity: warning}
        annotations:
          summary: "The disk of {{ $labels.name }} on {{ $labels.instance }} had wrong or unreadable data"
          description: "It was repaired from a peer. Check the disk; a scrub that finds nothing clears this alert."
      - alert: PalisadeScrubOverdue
        expr: time() - palisade_device_scrub_due_timestamp_seconds > 7 * 86400
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: "The scrub of {{ $labels.name }} is more than a week late"
          description: "Run 'palisade volume scrub show' for the reason."
      - alert: PalisadeDiskHung
        expr: palisade_device_disk_hung == 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "The disk of {{ $labels.name }} is not responding on {{ $labels.instance }}"
          description: "I/O is stalled. Run 'palisade explain' on that node."
      - alert: PalisadePoolFull
        expr: palisade_doctor_finding{area="pool"} == 1
        labels: {severity: '{{ if eq $labels.result "error" }}critical{{ else }}warning{{ end }}'}
        annotations:
          summary: "{{ $labels.about }} is running out of space on {{ $labels.instance }}"
          description: "A replica in a full pool is detached. Run 'palisade doctor' on that node."
      - alert: PalisadeNetwork
        expr: palisade_doctor_finding{area=~"mtu|firewall|port-in-use|flapping|ports"} == 1
        for: 6m
        labels: {severity: warning}
        annotations:
          summary: "Network problem ({{ $labels.area }}) with {{ $labels.about }} on {{ $labels.instance }}"
          description: "Run 'palisade doctor' on that node for the cause and the fix."
      - alert: PalisadeBoot
        expr: palisade_doctor_finding{area="boot"} == 1
        for: 6m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.about }} holds up the boot of {{ $labels.instance }}, or does not start at boot"
          description: "Run 'palisade doctor' on that node for the cause and the fix."
      - alert: PalisadeService
        expr: palisade_doctor_finding{area=~"service|space|export"} == 1
        for: 6m
        labels: {severity: '{{ if eq $labels.result "error" }}critical{{ else }}warning{{ end }}'}
        annotations:
          summary: "{{ $labels.about }} is unavailable or at risk ({{ $labels.area }}), as seen on {{ $labels.instance }}"
          description: "Run 'palisade doctor' on that node for the cause and the fix."
      - alert: PalisadeCluster
        expr: palisade_doctor_finding{area=~"cluster|fencing"} == 1
        for: 6m
        labels: {severity: warning}
        annotations:
          summary: "A failover could fail ({{ $labels.area }}), as seen on {{ $labels.instance }}"
          description: "Run 'palisade doctor' on that node for the cause and the fix."
      - alert: PalisadeBackupOverdue
        expr: time() > palisade_backup_deadline_timestamp_seconds
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.name }} has had no good backup for two intervals, as seen on {{ $labels.instance }}"
          description: "Run 'palisade doctor' on that node for the cause."
      - alert: PalisadeBackupDamaged
        expr: palisade_backup_verify_failed == 1
        labels: {severity: warning}
        annotations:
          summary: "A verify of the backups of {{ $labels.name }} has failed, as seen on {{ $labels.instance }}"
          description: "Run 'palisade doctor' on that node for the cause."
      - alert: PalisadeChecksStale
        expr: time() - palisade_doctor_timestamp_seconds > 1800
        labels: {severity: warning}
        annotations:
          summary: "'palisade doctor' has not finished on {{ $labels.instance }} for 30 minutes"
          description: "The alerts for services, pools, network and boot are out of date. See 'systemctl status palisade-doctor'."
      - alert: PalisadeMetricsGone
        expr: up{job=~".*(palisade|drbd).*"} == 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Cannot scrape metrics from {{ $labels.instance }}"
          description: "The node is unreachable, or 'palisade-metrics' is not running on it."
