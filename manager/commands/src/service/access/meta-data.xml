<?xml version="1.0"?>
<resource-agent name="access" version="1.0">
  <version>1.1</version>
  <longdesc lang="en">Applies the allowed networks, TLS and CHAP of a service. Change them with 'palisade service set'.</longdesc>
  <shortdesc lang="en">Limits the clients of a Palisade service</shortdesc>
  <parameters>
    <parameter name="service" required="1">
      <longdesc lang="en">Name of the service.</longdesc>
      <shortdesc lang="en">Service</shortdesc>
      <content type="string"/>
    </parameter>
    <parameter name="ip">
      <longdesc lang="en">Address of the service.</longdesc>
      <shortdesc lang="en">Address</shortdesc>
      <content type="string"/>
    </parameter>
    <parameter name="allow">
      <longdesc lang="en">Networks that may connect to that address, separated by spaces.</longdesc>
      <shortdesc lang="en">Clients</shortdesc>
      <content type="string"/>
    </parameter>
    <parameter name="files">
      <longdesc lang="en">The files that the service has in /etc/palisade/services, by their options.</longdesc>
      <shortdesc lang="en">Files</shortdesc>
      <content type="string"/>
    </parameter>
    <parameter name="hba_file">
      <longdesc lang="en">PostgreSQL's pg_hba.conf.</longdesc>
      <shortdesc lang="en">Rules</shortdesc>
      <content type="string"/>
    </parameter>
    <parameter name="target">
      <longdesc lang="en">Name of the iSCSI target that requires CHAP.</longdesc>
      <shortdesc lang="en">Target</shortdesc>
      <content type="string"/>
    </parameter>
    <parameter name="tgt_initiators">
      <longdesc lang="en">Networks that tgt admits once CHAP is set. Without them, the target is one of LIO.</longdesc>
      <shortdesc lang="en">Initiators</shortdesc>
      <content type="string"/>
    </parameter>
  </parameters>
  <actions>
    <action name="start" timeout="60s"/>
    <action name="stop" timeout="60s"/>
    <action name="monitor" timeout="60s" interval="5s"/>
    <action name="validate-all" timeout="20s"/>
    <action name="meta-data" timeout="5s"/>
  </actions>
</resource-agent>
