<!--
  A file system without a promotable clone: mounting it promotes the node.
  The smallest configuration. Pacemaker does not know which node has the most recent data.
-->
<configuration>
  <resources>
    <group id="service_r0">
      <primitive id="fs_r0" class="ocf" provider="heartbeat" type="Filesystem">
        <instance_attributes id="fs_r0-parameters">
          <nvpair id="fs_r0-parameters-device" name="device" value="/dev/drbd0"/>
          <nvpair id="fs_r0-parameters-directory" name="directory" value="/srv/data"/>
          <nvpair id="fs_r0-parameters-fstype" name="fstype" value="ext4"/>
        </instance_attributes>
        <operations>
          <op id="fs_r0-start-0s" name="start" interval="0s" timeout="60s"/>
          <op id="fs_r0-stop-0s" name="stop" interval="0s" timeout="60s"/>
          <op id="fs_r0-monitor-20s" name="monitor" interval="20s" timeout="40s"/>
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
  </resources>
  <constraints>
    <rsc_location id="service_r0_never_on_charlie" rsc="service_r0" node="charlie" score="-INFINITY"/>
  </constraints>
</configuration>
<!--
  XML comments cannot contain a double hyphen: type - - without the space.
  On every node: systemctl enable - -now palisade@r0
  Required drbd.conf settings for resource r0:
      options { auto-promote yes; }
      options { auto-promote-timeout 125; }
      options { on-no-quorum io-error; }
  To load it: cibadmin -M -c -o configuration -x FILE
-->
