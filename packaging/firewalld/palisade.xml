<?xml version="1.0" encoding="utf-8"?>
<service>
  <short>Palisade replication</short>
  <description>Replicates block devices between the nodes of a cluster. Open it to those nodes only.</description>
  <port protocol="tcp" port="7787-7999"/>
</service>
