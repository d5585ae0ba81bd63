//! The virtual machine of an example, as libvirt describes it.

use super::catalogue::iqn;
use super::site::Site;
use super::xml::escaped;

/// Seconds that the machine waits for its disk before its own programs see an error.
const PATIENCE_S: u32 = 120;

/// The disk over NBD.
pub fn nbd(site: &Site) -> String {
    format!(
        "<source protocol='nbd' name='{}'>
        <host name='{}' port='10809'/>
        <!-- libvirt 9.0 does not know this yet: there a fail-over pauses the machine, and virsh resume ends that. -->
        <reconnect delay='{PATIENCE_S}'/>
      </source>",
        escaped(&site.volume.resource),
        site.ip().ip
    )
}

/// The disk over iSCSI. QEMU's initiator connects anew by itself.
pub fn iscsi(site: &Site) -> String {
    format!(
        "<source protocol='iscsi' name='{}/1'>
        <host name='{}' port='3260'/>
      </source>",
        escaped(&iqn(&site.volume)),
        site.ip().ip
    )
}

/// The whole machine. Its disk has no cache on the host: what it flushed is on the replicated volume. If the disk is away
/// for too long, the machine is paused and its programs see no error.
pub fn text(site: &Site, source: &str) -> String {
    format!(
        "<domain type='kvm'>
  <name>{name}</name>
  <memory unit='MiB'>2048</memory>
  <vcpu>2</vcpu>
  <os>
    <type arch='x86_64' machine='q35'>hvm</type>
  </os>
  <devices>
    <disk type='network' device='disk'>
      <driver name='qemu' type='raw' cache='none' error_policy='stop'/>
      {source}
      <target dev='vda' bus='virtio'/>
    </disk>
    <interface type='bridge'>
      <source bridge='br0'/>
      <model type='virtio'/>
    </interface>
    <console type='pty'/>
  </devices>
</domain>
",
        name = site.volume.id("guest")
    )
}
