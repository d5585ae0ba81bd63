<!--
  Fencing without a power switch: the other nodes revoke a node's right to write.
  For three or more nodes that keep all shared data on replicated volumes.
-->
<configuration>
  <crm_config>
    <cluster_property_set id="cib-bootstrap-options">
      <nvpair id="cib-bootstrap-options-stonith-enabled" name="stonith-enabled" value="true"/>
      <nvpair id="cib-bootstrap-options-fence-reaction" name="fence-reaction" value="panic"/>
      <nvpair id="cib-bootstrap-options-stonith-max-attempts" name="stonith-max-attempts" value="INFINITY"/>
    </cluster_property_set>
  </crm_config>
  <resources>
    <primitive id="fence_palisade" class="stonith" type="fence_palisade">
      <instance_attributes id="fence_palisade-parameters">
        <nvpair id="fence_palisade-parameters-pcmk_host_check" name="pcmk_host_check" value="none"/>
      </instance_attributes>
      <meta_attributes id="fence_palisade-meta">
        <nvpair id="fence_palisade-meta-provides" name="provides" value="unfencing"/>
        <nvpair id="fence_palisade-meta-failure-timeout" name="failure-timeout" value="60s"/>
        <nvpair id="fence_palisade-meta-resource-stickiness" name="resource-stickiness" value="1"/>
      </meta_attributes>
      <operations>
        <op id="fence_palisade-monitor-30s" name="monitor" interval="30s" timeout="20s"/>
      </operations>
    </primitive>
  </resources>
  <constraints/>
</configuration>
<!--
  Root must be able to ssh between all nodes.
  Required drbd.conf settings for resource r0:
      options { quorum majority; }
  To load it: cibadmin -M -c -o configuration -x FILE
-->
