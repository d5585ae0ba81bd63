//! The virtual machine of an example, as libvirt describes it.

use quick_xml::escape::escape;

use super::catalogue::iqn;
use super::params::Params;

/// Seconds for which QEMU retries the NBD connection before it fails I/O.
const RECONNECT_TIMEOUT_S: u32 = 120;

/// The volume itself as the disk. This and the next two return the start of a `disk` element.
pub fn block(params: &Params) -> String {
    format!("<disk type='block' device='disk'>\n      <source dev='{}'/>", escape(&params.volume.device))
}

/// The disk over NBD.
pub fn nbd(params: &Params) -> String {
    format!(
        "<disk type='network' device='disk'>
      <source protocol='nbd' name='{}'>
        <host name='{}' port='10809'/>
        <!-- libvirt 9.0 does not support this: a failover pauses the guest until you run virsh resume. -->
        <reconnect delay='{RECONNECT_TIMEOUT_S}'/>
      </source>",
        escape(&params.volume.resource),
        params.ip().ip
    )
}

/// The disk over iSCSI. QEMU's initiator connects anew by itself.
pub fn iscsi(params: &Params) -> String {
    format!(
        "<disk type='network' device='disk'>
      <source protocol='iscsi' name='{}/1'>
        <host name='{}' port='3260'/>
      </source>",
        escape(iqn(&params.volume.resource)),
        params.ip().ip
    )
}

/// The whole machine. Its disk has no cache on the host: what it flushed is on the replicated volume. If the disk is away
/// for too long, the machine is paused and its programs see no error.
pub fn text(params: &Params, disk: &str) -> String {
    format!(
        "<domain type='kvm'>
  <name>{name}</name>
  <memory unit='MiB'>2048</memory>
  <vcpu>2</vcpu>
  <os>
    <type arch='x86_64' machine='q35'>hvm</type>
  </os>
  <devices>
    {disk}
      <driver name='qemu' type='raw' cache='none' error_policy='stop'/>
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
        name = params.volume.id("guest")
    )
}
