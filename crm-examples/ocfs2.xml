<!--
  OCFS2 in dual-Primary mode.
  For applications that write to the same file system on both nodes at once.
-->
<configuration>
  <crm_config>
    <cluster_property_set id="cib-bootstrap-options">
      <nvpair id="cib-bootstrap-options-no-quorum-policy" name="no-quorum-policy" value="freeze"/>
    </cluster_property_set>
  </crm_config>
  <resources>
    <clone id="ms_r0">
      <meta_attributes id="ms_r0-meta">
        <nvpair id="ms_r0-meta-promotable" name="promotable" value="true"/>
        <nvpair id="ms_r0-meta-promoted-max" name="promoted-max" value="2"/>
        <nvpair id="ms_r0-meta-promoted-node-max" name="promoted-node-max" value="1"/>
        <nvpair id="ms_r0-meta-clone-max" name="clone-max" value="2"/>
        <nvpair id="ms_r0-meta-clone-node-max" name="clone-node-max" value="1"/>
        <nvpair id="ms_r0-meta-notify" name="notify" value="true"/>
        <nvpair id="ms_r0-meta-interleave" name="interleave" value="true"/>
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
    <clone id="dlm-clone">
      <meta_attributes id="dlm-clone-meta">
        <nvpair id="dlm-clone-meta-interleave" name="interleave" value="true"/>
      </meta_attributes>
      <primitive id="dlm" class="ocf" provider="pacemaker" type="controld">
        <operations>
          <op id="dlm-start-0s" name="start" interval="0s" timeout="90s"/>
          <op id="dlm-stop-0s" name="stop" interval="0s" timeout="100s"/>
          <op id="dlm-monitor-10s" name="monitor" interval="10s" timeout="20s"/>
        </operations>
      </primitive>
    </clone>
    <clone id="fs_r0-clone">
      <meta_attributes id="fs_r0-clone-meta">
        <nvpair id="fs_r0-clone-meta-interleave" name="interleave" value="true"/>
      </meta_attributes>
      <primitive id="fs_r0" class="ocf" provider="heartbeat" type="Filesystem">
        <instance_attributes id="fs_r0-parameters">
          <nvpair id="fs_r0-parameters-device" name="device" value="/dev/drbd0"/>
          <nvpair id="fs_r0-parameters-directory" name="directory" value="/srv/data"/>
          <nvpair id="fs_r0-parameters-fstype" name="fstype" value="ocfs2"/>
          <nvpair id="fs_r0-parameters-options" name="options" value="noatime"/>
        </instance_attributes>
        <operations>
          <op id="fs_r0-start-0s" name="start" interval="0s" timeout="60s"/>
          <op id="fs_r0-stop-0s" name="stop" interval="0s" timeout="60s"/>
          <op id="fs_r0-monitor-20s" name="monitor" interval="20s" timeout="40s"/>
        </operations>
      </primitive>
    </clone>
  </resources>
  <constraints>
    <rsc_colocation id="fs_r0-clone_on_primary" rsc="fs_r0-clone" with-rsc="ms_r0" score="INFINITY" with-rsc-role="Promoted"/>
    <rsc_order id="fs_r0-clone_after_promote" kind="Mandatory" first="ms_r0" first-action="promote" then="fs_r0-clone" then-action="start"/>
    <rsc_colocation id="fs_r0-clone_with_dlm" rsc="fs_r0-clone" with-rsc="dlm-clone" score="INFINITY"/>
    <rsc_order id="fs_r0-clone_after_dlm" kind="Mandatory" first="dlm-clone" first-action="start" then="fs_r0-clone" then-action="start"/>
  </constraints>
</configuration>
<!--
  XML comments cannot contain a double hyphen: type - - without the space.
  On one Primary: mkfs.ocfs2 - -cluster-stack=pcmk - -cluster-name=CLUSTER -N 2 /dev/drbd0
  CLUSTER is the cluster_name from corosync.conf.
  Required drbd.conf settings for resource r0:
      options { auto-promote no; }
      net { protocol C; }
      net { allow-two-primaries yes; }
      net { fencing resource-and-stonith; }
      handlers { fence-peer "/usr/lib/palisade/crm-fence-peer.9.sh"; }
      handlers { unfence-peer "/usr/lib/palisade/crm-unfence-peer.9.sh"; }
  To load it: cibadmin -M -c -o configuration -x FILE
-->
