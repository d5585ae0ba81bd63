<!--
  A virtual machine whose disk follows the Primary, over iSCSI.
  Like kvm-nbd, for hosts that already use iSCSI.
-->
<configuration>
  <resources>
    <clone id="ms_r0">
      <meta_attributes id="ms_r0-meta">
        <nvpair id="ms_r0-meta-promotable" name="promotable" value="true"/>
        <nvpair id="ms_r0-meta-promoted-max" name="promoted-max" value="1"/>
        <nvpair id="ms_r0-meta-promoted-node-max" name="promoted-node-max" value="1"/>
        <nvpair id="ms_r0-meta-clone-max" name="clone-max" value="2"/>
        <nvpair id="ms_r0-meta-clone-node-max" name="clone-node-max" value="1"/>
        <nvpair id="ms_r0-meta-notify" name="notify" value="true"/>
      </meta_attributes>
      <primitive id="drbd_r0" class="ocf" provider="palisade" type="drbd">
        <instance_attributes id="drbd_r0-parameters">
          <nvpair id="drbd_r0-parameters-drbd_resource" name="drbd_resource" value="r0"/>
        </instance_attributes>
        <operations>
          <op id="drbd_r0-start-0s" name="start" interval="0s" timeout="240s"/>
          <op id="drbd_r0-stop-0s" name="stop" interval="0s" timeout="100s"/>
          <op id="drbd_r0-promote-0s" name="promote" interval="0s" timeout="90s"/>
          <op id="drbd_r0-demote-0s" name="demote" interval="0s" timeout="90s"/>
          <op id="drbd_r0-notify-0s" name="notify" interval="0s" timeout="90s"/>
          <op id="drbd_r0-monitor-10s" name="monitor" role="Promoted" interval="10s" timeout="20s"/>
          <op id="drbd_r0-monitor-20s" name="monitor" role="Unpromoted" interval="20s" timeout="20s"/>
        </operations>
      </primitive>
    </clone>
    <group id="service_r0">
      <primitive id="target_r0" class="ocf" provider="palisade" type="iSCSITarget">
        <instance_attributes id="target_r0-parameters">
          <nvpair id="target_r0-parameters-implementation" name="implementation" value="tgt"/>
          <nvpair id="target_r0-parameters-iqn" name="iqn" value="iqn.2001-04.com.example:r0"/>
          <nvpair id="target_r0-parameters-tid" name="tid" value="1"/>
          <nvpair id="target_r0-parameters-allowed_initiators" name="allowed_initiators" value="10.0.0.0/24"/>
        </instance_attributes>
        <operations>
          <op id="target_r0-start-0s" name="start" interval="0s" timeout="180s"/>
          <op id="target_r0-stop-0s" name="stop" interval="0s" timeout="180s"/>
          <op id="target_r0-monitor-30s" name="monitor" interval="30s" timeout="60s"/>
        </operations>
      </primitive>
      <primitive id="lun_r0" class="ocf" provider="heartbeat" type="iSCSILogicalUnit">
        <instance_attributes id="lun_r0-parameters">
          <nvpair id="lun_r0-parameters-implementation" name="implementation" value="tgt"/>
          <nvpair id="lun_r0-parameters-target_iqn" name="target_iqn" value="iqn.2001-04.com.example:r0"/>
          <nvpair id="lun_r0-parameters-lun" name="lun" value="1"/>
          <nvpair id="lun_r0-parameters-path" name="path" value="/dev/drbd0"/>
          <nvpair id="lun_r0-parameters-scsi_id" name="scsi_id" value="5dfc772f092cc6cd"/>
          <nvpair id="lun_r0-parameters-scsi_sn" name="scsi_sn" value="5dfc772f092cc6cd"/>
          <nvpair id="lun_r0-parameters-tgt_bsoflags" name="tgt_bsoflags" value="sync"/>
        </instance_attributes>
        <operations>
          <op id="lun_r0-start-0s" name="start" interval="0s" timeout="180s"/>
          <op id="lun_r0-stop-0s" name="stop" interval="0s" timeout="180s"/>
          <op id="lun_r0-monitor-30s" name="monitor" interval="30s" timeout="60s"/>
        </operations>
      </primitive>
      <primitive id="ip_r0" class="ocf" provider="heartbeat" type="IPaddr2">
        <instance_attributes id="ip_r0-parameters">
          <nvpair id="ip_r0-parameters-ip" name="ip" value="10.0.0.100"/>
        </instance_attributes>
        <operations>
          <op id="ip_r0-start-0s" name="start" interval="0s" timeout="20s"/>
          <op id="ip_r0-stop-0s" name="stop" interval="0s" timeout="20s"/>
          <op id="ip_r0-monitor-10s" name="monitor" interval="10s" timeout="20s"/>
        </operations>
      </primitive>
    </group>
    <primitive id="guest_r0" class="ocf" provider="heartbeat" type="VirtualDomain">
      <instance_attributes id="guest_r0-parameters">
        <nvpair id="guest_r0-parameters-config" name="config" value="/etc/pacemaker/guest_r0.xml"/>
      </instance_attributes>
      <operations>
        <op id="guest_r0-start-0s" name="start" interval="0s" timeout="90s"/>
        <op id="guest_r0-stop-0s" name="stop" interval="0s" timeout="90s"/>
        <op id="guest_r0-migrate_to-0s" name="migrate_to" interval="0s" timeout="540s"/>
        <op id="guest_r0-migrate_from-0s" name="migrate_from" interval="0s" timeout="60s"/>
        <op id="guest_r0-monitor-10s" name="monitor" interval="10s" timeout="30s"/>
      </operations>
    </primitive>
  </resources>
  <constraints>
    <rsc_colocation id="service_r0_on_primary" rsc="service_r0" with-rsc="ms_r0" score="INFINITY" with-rsc-role="Promoted"/>
    <rsc_order id="service_r0_after_promote" kind="Mandatory" first="ms_r0" first-action="promote" then="service_r0" then-action="start"/>
    <rsc_order id="guest_r0_after_disk" kind="Optional" first="service_r0" first-action="start" then="guest_r0" then-action="start"/>
  </constraints>
</configuration>
<!--
  XML comments cannot contain a double hyphen: type - - without the space.
  On every node: systemctl enable - -now tgt
  On every node: /etc/pacemaker/guest_r0.xml, as printed by - -format libvirt
  Required drbd.conf settings for resource r0:
      options { auto-promote no; }
      net { fencing resource-and-stonith; }
      handlers { fence-peer "/usr/lib/palisade/crm-fence-peer.9.sh - -require-confirmed-peer"; }
      handlers { unfence-peer "/usr/lib/palisade/crm-unfence-peer.9.sh"; }
  To load it: cibadmin -M -c -o configuration -x FILE
-->
