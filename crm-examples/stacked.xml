<!--
  A third copy at another site, using a stacked resource.
  For an off-site copy with DRBD 8.4, which allows only one peer. DRBD 9 supports a third node without stacking.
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
    <primitive id="link_r0-far" class="ocf" provider="heartbeat" type="IPaddr2">
      <instance_attributes id="link_r0-far-parameters">
        <nvpair id="link_r0-far-parameters-ip" name="ip" value="10.0.0.90"/>
      </instance_attributes>
      <operations>
        <op id="link_r0-far-start-0s" name="start" interval="0s" timeout="20s"/>
        <op id="link_r0-far-stop-0s" name="stop" interval="0s" timeout="20s"/>
        <op id="link_r0-far-monitor-10s" name="monitor" interval="10s" timeout="20s"/>
      </operations>
    </primitive>
    <clone id="ms_r0-far">
      <meta_attributes id="ms_r0-far-meta">
        <nvpair id="ms_r0-far-meta-promotable" name="promotable" value="true"/>
        <nvpair id="ms_r0-far-meta-promoted-max" name="promoted-max" value="1"/>
        <nvpair id="ms_r0-far-meta-promoted-node-max" name="promoted-node-max" value="1"/>
        <nvpair id="ms_r0-far-meta-clone-max" name="clone-max" value="1"/>
        <nvpair id="ms_r0-far-meta-clone-node-max" name="clone-node-max" value="1"/>
        <nvpair id="ms_r0-far-meta-notify" name="notify" value="true"/>
      </meta_attributes>
      <primitive id="drbd_r0-far" class="ocf" provider="palisade" type="drbd">
        <instance_attributes id="drbd_r0-far-parameters">
          <nvpair id="drbd_r0-far-parameters-drbd_resource" name="drbd_resource" value="r0-far"/>
        </instance_attributes>
        <operations>
          <op id="drbd_r0-far-start-0s" name="start" interval="0s" timeout="240s"/>
          <op id="drbd_r0-far-stop-0s" name="stop" interval="0s" timeout="100s"/>
          <op id="drbd_r0-far-promote-0s" name="promote" interval="0s" timeout="90s"/>
          <op id="drbd_r0-far-demote-0s" name="demote" interval="0s" timeout="90s"/>
          <op id="drbd_r0-far-notify-0s" name="notify" interval="0s" timeout="90s"/>
          <op id="drbd_r0-far-monitor-10s" name="monitor" role="Promoted" interval="10s" timeout="20s"/>
          <op id="drbd_r0-far-monitor-20s" name="monitor" role="Unpromoted" interval="20s" timeout="20s"/>
        </operations>
      </primitive>
    </clone>
    <group id="service_r0-far">
      <primitive id="fs_r0-far" class="ocf" provider="heartbeat" type="Filesystem">
        <instance_attributes id="fs_r0-far-parameters">
          <nvpair id="fs_r0-far-parameters-device" name="device" value="/dev/drbd10"/>
          <nvpair id="fs_r0-far-parameters-directory" name="directory" value="/srv/data"/>
          <nvpair id="fs_r0-far-parameters-fstype" name="fstype" value="ext4"/>
        </instance_attributes>
        <operations>
          <op id="fs_r0-far-start-0s" name="start" interval="0s" timeout="60s"/>
          <op id="fs_r0-far-stop-0s" name="stop" interval="0s" timeout="60s"/>
          <op id="fs_r0-far-monitor-20s" name="monitor" interval="20s" timeout="40s"/>
        </operations>
      </primitive>
      <primitive id="ip_r0-far" class="ocf" provider="heartbeat" type="IPaddr2">
        <instance_attributes id="ip_r0-far-parameters">
          <nvpair id="ip_r0-far-parameters-ip" name="ip" value="10.0.0.100"/>
        </instance_attributes>
        <operations>
          <op id="ip_r0-far-start-0s" name="start" interval="0s" timeout="20s"/>
          <op id="ip_r0-far-stop-0s" name="stop" interval="0s" timeout="20s"/>
          <op id="ip_r0-far-monitor-10s" name="monitor" interval="10s" timeout="20s"/>
        </operations>
      </primitive>
    </group>
  </resources>
  <constraints>
    <rsc_colocation id="link_r0-far_on_primary" rsc="link_r0-far" with-rsc="ms_r0" score="INFINITY" with-rsc-role="Promoted"/>
    <rsc_order id="link_r0-far_after_promote" kind="Mandatory" first="ms_r0" first-action="promote" then="link_r0-far" then-action="start"/>
    <rsc_colocation id="ms_r0-far_on_primary" rsc="ms_r0-far" with-rsc="ms_r0" score="INFINITY" with-rsc-role="Promoted"/>
    <rsc_order id="ms_r0-far_after_promote" kind="Mandatory" first="ms_r0" first-action="promote" then="ms_r0-far" then-action="start"/>
    <rsc_colocation id="ms_r0-far_with_link" rsc="ms_r0-far" with-rsc="link_r0-far" score="INFINITY"/>
    <rsc_order id="ms_r0-far_after_link" kind="Mandatory" first="link_r0-far" first-action="start" then="ms_r0-far" then-action="start"/>
    <rsc_colocation id="service_r0-far_on_primary" rsc="service_r0-far" with-rsc="ms_r0-far" score="INFINITY" with-rsc-role="Promoted"/>
    <rsc_order id="service_r0-far_after_promote" kind="Mandatory" first="ms_r0-far" first-action="promote" then="service_r0-far" then-action="start"/>
  </constraints>
</configuration>
<!--
  XML comments cannot contain a double hyphen: type - - without the space.
  On the node at the remote site: systemctl enable - -now palisade
  Required drbd.conf settings for resource r0-far:
      options { auto-promote no; }
  To load it: cibadmin -M -c -o configuration -x FILE
-->
