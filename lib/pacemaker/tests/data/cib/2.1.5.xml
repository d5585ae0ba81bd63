<cib crm_feature_set="3.16.1" validate-with="pacemaker-3.9" epoch="12" num_updates="7" admin_epoch="0" cib-last-written="Fri Nov 20 10:00:00 2026" update-origin="alice" update-client="cibadmin" update-user="root" have-quorum="1" dc-uuid="1">
  <configuration>
    <crm_config>
      <cluster_property_set id="cib-bootstrap-options">
        <nvpair id="cib-bootstrap-options-have-watchdog" name="have-watchdog" value="false"/>
        <nvpair id="cib-bootstrap-options-cluster-infrastructure" name="cluster-infrastructure" value="corosync"/>
      </cluster_property_set>
    </crm_config>
    <nodes>
      <node id="1" uname="alice"/>
      <node id="2" uname="bob"/>
      <node id="3" uname="charlie"/>
    </nodes>
    <resources>
      <clone id="ms_drbd_r0">
        <meta_attributes id="ms_drbd_r0-meta">
          <nvpair id="ms_drbd_r0-meta-notify" name="notify" value="true"/>
          <nvpair id="ms_drbd_r0-meta-promotable" name="promotable" value="true"/>
        </meta_attributes>
        <primitive id="p_drbd_r0" class="ocf" provider="linbit" type="drbd">
          <instance_attributes id="p_drbd_r0-ia">
            <nvpair id="p_drbd_r0-ia-res" name="drbd_resource" value="r0"/>
          </instance_attributes>
          <operations>
            <op id="p_drbd_r0-mon" name="monitor" interval="29s" role="Promoted"/>
          </operations>
        </primitive>
      </clone>
    </resources>
    <constraints/>
  </configuration>
  <status>
    <node_state id="1" uname="alice" in_ccm="true" crmd="online" crm-debug-origin="do_update_resource" join="member" expected="member">
      <transient_attributes id="1">
        <instance_attributes id="status-1">
          <nvpair id="status-1-master-p_drbd_r0" name="master-p_drbd_r0" value="10000"/>
        </instance_attributes>
      </transient_attributes>
    </node_state>
    <node_state id="2" uname="bob" in_ccm="true" crmd="online" crm-debug-origin="do_update_resource" join="member" expected="member">
      <transient_attributes id="2">
        <instance_attributes id="status-2">
          <nvpair id="status-2-master-p_drbd_r0" name="master-p_drbd_r0" value="10000"/>
        </instance_attributes>
      </transient_attributes>
    </node_state>
    <node_state id="3" uname="charlie" in_ccm="true" crmd="online" crm-debug-origin="do_update_resource" join="member" expected="member">
      <transient_attributes id="3">
        <instance_attributes id="status-3">
          <nvpair id="status-3-master-p_drbd_r0" name="master-p_drbd_r0" value="10000"/>
        </instance_attributes>
      </transient_attributes>
    </node_state>
  </status>
</cib>
