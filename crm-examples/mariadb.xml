<!--
  MariaDB or MySQL with its data on the replicated volume.
  For an active/passive database. Clients connect to the virtual IP address.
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
      <primitive id="mariadb_r0" class="ocf" provider="heartbeat" type="mysql">
        <instance_attributes id="mariadb_r0-parameters">
          <nvpair id="mariadb_r0-parameters-config" name="config" value="/srv/data/my.cnf"/>
          <nvpair id="mariadb_r0-parameters-datadir" name="datadir" value="/srv/data/mysql"/>
          <nvpair id="mariadb_r0-parameters-log" name="log" value="/srv/data/mysql/error.log"/>
          <nvpair id="mariadb_r0-parameters-socket" name="socket" value="/run/mysqld_r0/mysqld.sock"/>
          <nvpair id="mariadb_r0-parameters-pid" name="pid" value="/run/mysqld_r0/mysqld.pid"/>
          <nvpair id="mariadb_r0-parameters-additional_parameters" name="additional_parameters" value="--bind-address=10.0.0.100"/>
        </instance_attributes>
        <operations>
          <op id="mariadb_r0-start-0s" name="start" interval="0s" timeout="120s"/>
          <op id="mariadb_r0-stop-0s" name="stop" interval="0s" timeout="120s"/>
          <op id="mariadb_r0-monitor-20s" name="monitor" interval="20s" timeout="30s"/>
        </operations>
      </primitive>
    </group>
  </resources>
  <constraints>
    <rsc_colocation id="service_r0_on_primary" rsc="service_r0" with-rsc="ms_r0" score="INFINITY" with-rsc-role="Promoted"/>
    <rsc_order id="service_r0_after_promote" kind="Mandatory" first="ms_r0" first-action="promote" then="service_r0" then-action="start"/>
  </constraints>
</configuration>
<!--
  XML comments cannot contain a double hyphen: type - - without the space.
  Put the server's options into /srv/data/my.cnf. Every path in them must be on the volume, and a binary log needs sync_binlog = 1.
  On the node that has the volume mounted: mariadb-install-db - -defaults-file=/srv/data/my.cnf - -user=mysql - -datadir=/srv/data/mysql
  Required drbd.conf settings for resource r0:
      options { auto-promote no; }
      net { fencing resource-and-stonith; }
      handlers { fence-peer "/usr/lib/palisade/crm-fence-peer.9.sh - -require-confirmed-peer"; }
      handlers { unfence-peer "/usr/lib/palisade/crm-unfence-peer.9.sh"; }
  To load it: cibadmin -M -c -o configuration -x FILE
-->
