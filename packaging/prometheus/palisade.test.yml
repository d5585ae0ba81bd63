# promtool test rules: each alert fires on its problem, and none on a healthy resource.
rule_files: [palisade.rules.yml]
evaluation_interval: 1m
tests:
  - name: a healthy resource
    interval: 1m
    input_series:
      - {series: 'palisade_connection_split_brain{instance="alice", name="web", conn_name="bob"}', values: 0x120}
      - {series: 'drbd_device_quorum{instance="alice", name="web", volume="0"}', values: 1x120}
      - {series: 'drbd_resource_suspended{instance="alice", name="web"}', values: 0x120}
      - {series: 'drbd_device_unintentionaldiskless{instance="alice", name="web", volume="0"}', values: 0x120}
      - {series: 'drbd_device_state{instance="alice", name="web", volume="0", drbd_device_state="UpToDate"}', values: 1x120}
      - {series: 'drbd_device_state{instance="alice", name="web", volume="0", drbd_device_state="Outdated"}', values: 0x120}
      - {series: 'drbd_connection_state{instance="alice", name="web", conn_name="bob", drbd_connection_state="Connected"}', values: 1x120}
      - {series: 'drbd_peerdevice_outofsync_bytes{instance="alice", name="web", conn_name="bob", volume="0"}', values: 0x120}
      - {series: 'palisade_engine_up{instance="alice", name="web"}', values: 1x120}
      - {series: 'up{job="palisade", instance="alice"}', values: 1x120}
      - {series: 'palisade_device_disk_hung{instance="alice", name="web"}', values: 0x120}
      - {series: 'palisade_doctor_timestamp_seconds{instance="alice"}', values: 0+60x120}
    alert_rule_test:
      - {eval_time: 2h, alertname: PalisadeSplitBrain}
      - {eval_time: 2h, alertname: PalisadeEngineDown}
      - {eval_time: 2h, alertname: PalisadeNoQuorum}
      - {eval_time: 2h, alertname: PalisadeFrozen}
      - {eval_time: 2h, alertname: PalisadeDiskLost}
      - {eval_time: 2h, alertname: PalisadeNotCurrent}
      - {eval_time: 2h, alertname: PalisadePeerAway}
      - {eval_time: 2h, alertname: PalisadeDiffers}
      - {eval_time: 2h, alertname: PalisadeMetricsGone}
      - {eval_time: 2h, alertname: PalisadeDiskHung}
      - {eval_time: 2h, alertname: PalisadeChecksStale}
  - name: each problem
    interval: 1m
    input_series:
      - {series: 'palisade_connection_split_brain{instance="alice", name="web", conn_name="bob"}', values: 1x120}
      - {series: 'drbd_device_quorum{instance="alice", name="web", volume="0"}', values: 0x120}
      - {series: 'drbd_resource_suspended{instance="alice", name="web"}', values: 1x120}
      - {series: 'drbd_device_unintentionaldiskless{instance="alice", name="web", volume="0"}', values: 1x120}
      - {series: 'drbd_device_state{instance="alice", name="web", volume="0", drbd_device_state="Outdated"}', values: 1x120}
      - {series: 'drbd_connection_state{instance="alice", name="web", conn_name="bob", drbd_connection_state="Connected"}', values: 0x120}
      - {series: 'palisade_engine_up{instance="alice", name="db"}', values: 0x120}
      - {series: 'up{job="drbd", instance="alice"}', values: 0x120}
      - {series: 'drbd_connection_state{instance="alice", name="log", conn_name="bob", drbd_connection_state="Connected"}', values: 1x120}
      - {series: 'drbd_peerdevice_outofsync_bytes{instance="alice", name="log", conn_name="bob", volume="0"}', values: 8192x120}
      - {series: 'palisade_peerdevice_resync{instance="alice", name="log", conn_name="bob", volume="0"}', values: 0x120}
    alert_rule_test:
      - eval_time: 0m
        alertname: PalisadeSplitBrain
        exp_alerts:
          - exp_labels: {severity: critical, instance: alice, name: web, conn_name: bob}
            exp_annotations:
              summary: Split brain on web with bob
              description: "The nodes have diverged, and one side's changes will be lost. See split-brain.md."
      - eval_time: 2h
        alertname: PalisadeNoQuorum
        exp_alerts:
          - exp_labels: {severity: critical, instance: alice, name: web, volume: "0"}
            exp_annotations:
              summary: web has no quorum on alice
              description: Too few nodes are connected, so this node cannot write.
      - eval_time: 2h
        alertname: PalisadeFrozen
        exp_alerts:
          - exp_labels: {severity: critical, instance: alice, name: web}
            exp_annotations:
              summary: I/O for web is suspended on alice
              description: "Run 'palisade doctor' on that node to find the cause."
      - eval_time: 2h
        alertname: PalisadeDiskLost
        exp_alerts:
          - exp_labels: {severity: critical, instance: alice, name: web, volume: "0"}
            exp_annotations:
              summary: web has lost its disk on alice
              description: I/O continues through the peers, without this replica.
      - eval_time: 2h
        alertname: PalisadeNotCurrent
        exp_alerts:
          - exp_labels: {severity: warning, instance: alice, name: web, volume: "0", drbd_device_state: Outdated}
            exp_annotations:
              summary: web is Outdated on alice
              description: The local disk has not been UpToDate for an hour.
      - eval_time: 2h
        alertname: PalisadePeerAway
        exp_alerts:
          - exp_labels: {severity: warning, instance: alice, name: web, conn_name: bob, drbd_connection_state: Connected}
            exp_annotations:
              summary: web on alice is not connected to bob
              description: Redundancy is reduced.
      - eval_time: 2h
        alertname: PalisadeDiffers
        exp_alerts:
          - exp_labels: {severity: warning, instance: alice, name: log, conn_name: bob, volume: "0"}
            exp_annotations:
              summary: log is out of sync with bob by 8kiB
              description: Online verify found differences, or a resync did not start. Reconnecting the peer resyncs it, but may overwrite the good replica. Run 'palisade explain' first.
      - eval_time: 2h
        alertname: PalisadeMetricsGone
        exp_alerts:
          - exp_labels: {severity: warning, job: drbd, instance: alice}
            exp_annotations:
              summary: Cannot scrape metrics from alice
              description: The node is unreachable, or 'palisade-metrics' is not running on it.
      - eval_time: 2m
        alertname: PalisadeEngineDown
        exp_alerts:
          - exp_labels: {severity: critical, instance: alice, name: db}
            exp_annotations:
              summary: The engine for db is down or hung on alice
              description: "No other metrics are available for this resource. Run 'palisade explain' on that node."
  - name: the problems of the host
    interval: 1m
    input_series:
      - {series: 'palisade_device_disk_hung{instance="alice", name="web"}', values: 1x60}
      - {series: 'palisade_doctor_timestamp_seconds{instance="alice"}', values: 0x60}
      - {series: 'palisade_doctor_finding{instance="alice", area="pool", result="error", about="pool fast"}', values: 1x60}
      - {series: 'palisade_doctor_finding{instance="alice", area="mtu", result="error", about="bob"}', values: 1x60}
      - {series: 'palisade_doctor_finding{instance="alice", area="boot", result="warning", about="web"}', values: 1x60}
      - {series: 'palisade_doctor_finding{instance="alice", area="service", result="error", about="db"}', values: 1x60}
      - {series: 'palisade_doctor_finding{instance="alice", area="cluster", result="warning", about="Pacemaker"}', values: 1x60}
    alert_rule_test:
      - eval_time: 1h
        alertname: PalisadeService
        exp_alerts:
          - exp_labels: {severity: critical, instance: alice, area: service, result: error, about: db}
            exp_annotations:
              summary: db is unavailable or at risk (service), as seen on alice
              description: Run 'palisade doctor' on that node for the cause and the fix.
      - eval_time: 1h
        alertname: PalisadeCluster
        exp_alerts:
          - exp_labels: {severity: warning, instance: alice, area: cluster, result: warning, about: Pacemaker}
            exp_annotations:
              summary: A failover could fail (cluster), as seen on alice
              description: Run 'palisade doctor' on that node for the cause and the fix.
      - eval_time: 1h
        alertname: PalisadeDiskHung
        exp_alerts:
          - exp_labels: {severity: critical, instance: alice, name: web}
            exp_annotations:
              summary: The disk of web is not responding on alice
              description: I/O is stalled. Run 'palisade explain' on that node.
      - eval_time: 1h
        alertname: PalisadePoolFull
        exp_alerts:
          - exp_labels: {severity: critical, instance: alice, area: pool, result: error, about: pool fast}
            exp_annotations:
              summary: pool fast is running out of space on alice
              description: A replica in a full pool is detached. Run 'palisade doctor' on that node.
      - eval_time: 1h
        alertname: PalisadeNetwork
        exp_alerts:
          - exp_labels: {severity: warning, instance: alice, area: mtu, result: error, about: bob}
            exp_annotations:
              summary: Network problem (mtu) with bob on alice
              description: Run 'palisade doctor' on that node for the cause and the fix.
      - eval_time: 1h
        alertname: PalisadeBoot
        exp_alerts:
          - exp_labels: {severity: warning, instance: alice, area: boot, result: warning, about: web}
            exp_annotations:
              summary: web holds up the boot of alice, or does not start at boot
              description: Run 'palisade doctor' on that node for the cause and the fix.
      - eval_time: 1h
        alertname: PalisadeChecksStale
        exp_alerts:
          - exp_labels: {severity: warning, instance: alice}
            exp_annotations:
              summary: "'palisade doctor' has not finished on alice for 30 minutes"
              description: The alerts for services, pools, network and boot are out of date. See 'systemctl status palisade-doctor'.
  - name: backups
    interval: 1m
    input_series:
      - {series: 'palisade_backup_deadline_timestamp_seconds{instance="alice", name="web"}', values: 1800x60}
      - {series: 'palisade_backup_deadline_timestamp_seconds{instance="alice", name="db"}', values: 1800+60x60}
      - {series: 'palisade_backup_verify_failed{instance="alice", name="web"}', values: 0x60}
      - {series: 'palisade_backup_verify_failed{instance="alice", name="db"}', values: 1x60}
    alert_rule_test:
      - eval_time: 1m
        alertname: PalisadeBackupDamaged
        exp_alerts:
          - exp_labels: {severity: warning, instance: alice, name: db}
            exp_annotations:
              summary: A verify of the backups of db has failed, as seen on alice
              description: Run 'palisade doctor' on that node for the cause.
      - {eval_time: 30m, alertname: PalisadeBackupOverdue}
      - eval_time: 1h
        alertname: PalisadeBackupOverdue
        exp_alerts:
          - exp_labels: {severity: warning, instance: alice, name: web}
            exp_annotations:
              summary: web has had no good backup for two intervals, as seen on alice
              description: Run 'palisade doctor' on that node for the cause.
  - name: scrubs
    interval: 10m
    input_series:
      - {series: 'palisade_device_scrub_undecided_bytes{instance="alice", name="web"}', values: 0x12}
      - {series: 'palisade_device_scrub_undecided_bytes{instance="alice", name="log"}', values: 2097152x12}
      - {series: 'palisade_device_scrub_repairs{instance="alice", name="web"}', values: 0x12}
      - {series: 'palisade_device_scrub_repairs{instance="alice", name="log"}', values: 1x12}
    alert_rule_test:
      - eval_time: 1h
        alertname: PalisadeScrubUndecided
        exp_alerts:
          - exp_labels: {severity: critical, instance: alice, name: log}
            exp_annotations:
              summary: log has damaged data within 2MiB
              description: A scrub cannot tell which copy is right. 'palisade volume scrub show' names the files.
      - eval_time: 1h
        alertname: PalisadeDiskRepaired
        exp_alerts:
          - exp_labels: {severity: warning, instance: alice, name: log}
            exp_annotations:
              summary: The disk of log on alice had wrong or unreadable data
              description: It was repaired from a peer. Check the disk; a scrub that finds nothing clears this alert.
  - name: a scrub that is late
    interval: 1m
    input_series:
      - {series: 'palisade_device_scrub_due_timestamp_seconds{instance="alice", name="web"}', values: 0x120}
      - {series: 'palisade_device_scrub_due_timestamp_seconds{instance="alice", name="log"}', values: -700000+0x120}
    alert_rule_test:
      - eval_time: 2h
        alertname: PalisadeScrubOverdue
        exp_alerts:
          - exp_labels: {severity: warning, instance: alice, name: log}
            exp_annotations:
              summary: The scrub of log is more than a week late
              description: Run 'palisade volume scrub show' for the reason.
