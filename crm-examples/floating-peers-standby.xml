<!--
  The standby cluster for floating-peers: it receives the data and is never promoted.
  To switch sites, load this on the active cluster, then load floating-peers on the standby.
-->
<configuration>
  <resources>
    <primitive id="link_r0" class="ocf" provider="heartbeat" type="IPaddr2">
      <instance_attributes id="link_r0-parameters">
        <nvpair id="link_r0-parameters-ip" name="ip" value="10.0.1.90"/>
      </instance_attributes>
      <operations>
        <op id="link_r0-start-0s" name="start" interval="0s" timeout="20s"/>
        <op id="link_r0-stop-0s" name="stop" interval="0s" timeout="20s"/>
        <op id="link_r0-monitor-10s" name="monitor" interval="10s" timeout="20s"/>
      </operations>
    </primitive>
    <clone id="ms_r0">
      <meta_attributes id="ms_r0-meta">
        <nvpair id="ms_r0-meta-promotable" name="promotable" value="true"/>
        <nvpair id="ms_r0-meta-promoted-max" name="promoted-max" value="1"/>
        <nvpair id="ms_r0-meta-promoted-node-max" name="promoted-node-max" value="1"/>
        <nvpair id="ms_r0-meta-clone-max" name="clone-max" value="1"/>
        <nvpair id="ms_r0-meta-clone-node-max" name="clone-node-max" value="1"/>
        <nvpair id="ms_r0-meta-notify" name="notify" value="true"/>
        <nvpair id="ms_r0-meta-target-role" name="target-role" value="Unpromoted"/>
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
  </resources>
  <constraints>
    <rsc_colocation id="ms_r0_with_link" rsc="ms_r0" with-rsc="link_r0" score="INFINITY"/>
    <rsc_order id="ms_r0_after_link" kind="Mandatory" first="link_r0" first-action="start" then="ms_r0" then-action="start"/>
  </constraints>
</configuration>
<!--
  XML comments cannot contain a double hyphen: type - - without the space.
  - -ip selects which of the two floating addresses belongs to this cluster.
  Required drbd.conf settings for resource r0:
      options { auto-promote no; }
  To load it: cibadmin -M -c -o configuration -x FILE
-->
