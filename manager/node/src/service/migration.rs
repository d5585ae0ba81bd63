//! What a guest needs to move while it runs.

use anyhow::Result;

use crate::example::cluster::Primitive;
use crate::tool;

pub const TRANSPORT: &str = "migration_transport";

/// Adds the parameters for a migration, if this is a guest. The tunnel encrypts its memory, and needs no open port.
pub fn prepare(member: &mut Primitive) {
    if member.agent == "ocf:heartbeat:VirtualDomain" {
        let parameters = [(TRANSPORT, "ssh"), ("migrate_options", "--p2p --tunnelled --auto-converge")];
        member.parameters.extend(parameters.map(|(name, value)| (name.to_owned(), value.to_owned())));
    }
}

pub fn check_libvirt(uri: &str) -> Result<()> {
    tool::run("virsh", &["--connect", &format!("{uri}?no_tty=1"), "version"]).map(drop)
}
