//! A guest whose disk is the vhost-user socket of its volume.

use std::fs;

use anyhow::{Context, Result, ensure};
use palisade_control::{runtime_dir, vhost};
use palisade_os::file;
use palisade_pacemaker::cib::xml::Element;

use crate::tool;

const CREATED: &str = "# Created by 'palisade service'.\n";

pub fn socket(name: &str) -> String {
    vhost::socket_in(&runtime_dir(), name, 0).display().to_string()
}

/// Whether a libvirt domain uses the socket. Fails if it would not start, or hang after a restart of the engine.
pub fn is_used_by(domain: &Element, name: &str) -> Result<bool> {
    let socket = socket(name);
    let Some(source) =
        domain.walk().find(|source| source.name == "source" && source.get("path") == Some(&socket))
    else {
        return Ok(false);
    };
    let memory = |child, attribute| domain.child("memoryBacking")?.child(child)?.get(attribute);
    ensure!(
        memory("source", "type") == Some("memfd") && memory("access", "mode") == Some("shared"),
        "a vhost-user disk needs <memoryBacking><source type='memfd'/><access mode='shared'/></memoryBacking>"
    );
    let reconnect = |attribute| source.child("reconnect")?.get(attribute);
    ensure!(
        reconnect("enabled") == Some("yes") && reconnect("timeout") == Some("1"),
        "the <source> of a vhost-user disk needs <reconnect enabled='yes' timeout='1'/>"
    );
    Ok(true)
}

/// Allows libvirt's QEMU to connect, if the guest uses the socket.
pub fn allow(name: &str, definition: &str) -> Result<()> {
    if !Element::parse(definition).is_ok_and(|domain| is_used_by(&domain, name).unwrap_or(true)) {
        return Ok(());
    }
    let capabilities = tool::run("virsh", &["--connect", "qemu:///system", "capabilities"])?;
    let user =
        qemu_user(&capabilities).context("'virsh capabilities' does not show the user that runs QEMU")?;
    let path = vhost::user_file(name);
    if !file::exists(&path) {
        file::replace(&path, format!("{CREATED}{user}\n"), file::PUBLIC)?;
    }
    Ok(vhost::check_user(name, user)?)
}

/// Undoes [`allow`], unless the administrator has created the file, or added to it.
pub fn revoke(name: &str) -> Result<()> {
    let path = vhost::user_file(name);
    if fs::read_to_string(&path).is_ok_and(|text| is_as_created(&text)) {
        file::remove(&path)?;
    }
    Ok(())
}

fn is_as_created(text: &str) -> bool {
    text.strip_prefix(CREATED).is_some_and(|users| users.lines().count() == 1)
}

/// Of libvirt's security models, only the one for file permissions has a label like `+UID:+GID`.
fn qemu_user(capabilities: &str) -> Option<u32> {
    capabilities.split_once("<baselabel type='qemu'>+")?.1.split_once(':')?.0.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_with_users_of_the_administrator_is_kept() {
        let files = [format!("{CREATED}64055\n"), format!("{CREATED}64055\n1000\n"), "64055\n".to_owned()];
        assert_eq!(files.map(|text| is_as_created(&text)), [true, false, false]);
    }
}
