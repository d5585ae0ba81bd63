# promtool test rules: each alert comes with its trouble, and none without.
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
  - name: each trouble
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
              summary: Split brain of web with bob
              description: "Both nodes wrote alone, and the changes of one will be lost. See 'Split brain' in operate.md."
      - eval_time: 2h
        alertname: PalisadeNoQuorum
        exp_alerts:
          - exp_labels: {severity: critical, instance: alice, name: web, volume: "0"}
            exp_annotations:
              summary: web has no quorum on alice
              description: Too few of its nodes are connected. This one must not write.
      - eval_time: 2h
        alertname: PalisadeFrozen
        exp_alerts:
          - exp_labels: {severity: critical, instance: alice, name: web}
            exp_annotations:
              summary: The I/O of web is frozen on alice
              description: "'palisade doctor' on that node says for what it waits."
      - eval_time: 2h
        alertname: PalisadeDiskLost
        exp_alerts:
          - exp_labels: {severity: critical, instance: alice, name: web, volume: "0"}
            exp_annotations:
              summary: web has lost its disk on alice
              description: The service goes on through the peers, without this copy.
      - eval_time: 2h
        alertname: PalisadeNotCurrent
        exp_alerts:
          - exp_labels: {severity: warning, instance: alice, name: web, volume: "0", drbd_device_state: Outdated}
            exp_annotations:
              summary: web is Outdated on alice
              description: For an hour this node has had no current copy.
      - eval_time: 2h
        alertname: PalisadePeerAway
        exp_alerts:
          - exp_labels: {severity: warning, instance: alice, name: web, conn_name: bob, drbd_connection_state: Connected}
            exp_annotations:
              summary: bob is not connected to web on alice
              description: There is one copy, or one vote, less.
      - eval_time: 2h
        alertname: PalisadeDiffers
        exp_alerts:
          - exp_labels: {severity: warning, instance: alice, name: log, conn_name: bob, volume: "0"}
            exp_annotations:
              summary: log differs from bob in 8kiB
              description: A verify found differences, or a resync did not begin. Disconnect and connect the peer to resync it.
      - eval_time: 2h
        alertname: PalisadeMetricsGone
        exp_alerts:
          - exp_labels: {severity: warning, job: drbd, instance: alice}
            exp_annotations:
              summary: alice gives no metrics
              description: The node is away, or 'palisade-metrics' does not run there.
      - eval_time: 2m
        alertname: PalisadeEngineDown
        exp_alerts:
          - exp_labels: {severity: critical, instance: alice, name: db}
            exp_annotations:
              summary: The engine of db is dead or hangs on alice
              description: "The resource has no other metrics there. Run 'palisade explain' on that node."
