//! The SELinux labels of a service's files. Pacemaker starts the database servers in their confined domains, which may use only
//! files of their own types. Without SELinux, nothing here has an effect.

use std::path::Path;

use anyhow::Result;
use palisade_os::file;

use super::kind::Kind;
use crate::example::catalogue;
use crate::tool;

fn is_enabled() -> bool {
    file::exists("/sys/fs/selinux/enforce".as_ref())
}

/// Labels the file system that is mounted at `root`. The labels are replicated with the data.
pub fn label_data(root: &Path, kind: &Kind) -> Result<()> {
    if !is_enabled() {
        return Ok(());
    }
    // No confined program may search the root of a new file system. This is the type of /srv.
    if has_type(root, "unlabeled_t")? {
        set_type(root, "var_t", "--no-dereference")?;
    }
    let (directory, wanted) = match kind {
        Kind::Postgresql => (root.join("postgresql"), "postgresql_db_t"),
        Kind::Mariadb => (root.join("mysql"), "mysqld_db_t"),
        Kind::Nfs if has_type(&root.join("export"), "unlabeled_t")? => {
            return set_type(&root.join("export"), "var_t", "--no-dereference");
        }
        _ => return Ok(()),
    };
    // chcon changes a directory after its contents, so an interrupted run is repeated.
    if has_type(&directory, wanted)? { Ok(()) } else { set_type(&directory, wanted, "--recursive") }
}

fn has_type(path: &Path, wanted: &str) -> Result<bool> {
    let context = tool::run("stat", &["--format=%C", "--", &path.to_string_lossy()])?;
    Ok(context.trim().split(':').nth(2) == Some(wanted))
}

fn set_type(path: &Path, name: &str, option: &str) -> Result<()> {
    let context = format!("system_u:object_r:{name}:s0");
    tool::run_to_end("chcon", &[option, "--", &context, &path.to_string_lossy()]).map(drop)
}

/// Has systemd create the directory of a database's socket, now and at boot, with the label from the module `palisade-device`.
/// The resource agent would create it with a type of Pacemaker's.
pub fn install_socket_directory(name: &str, kind: &Kind) -> Result<()> {
    let Some(user) = kind.user().filter(|_| is_enabled()) else { return Ok(()) };
    let server = if *kind == Kind::Postgresql { "postgresql" } else { "mysqld" };
    let path = format!("/etc/tmpfiles.d/palisade-{server}-{name}.conf");
    if !file::exists(path.as_ref()) {
        let directory = catalogue::socket_directory(server, name);
        let text = format!(
            "# Created by 'palisade service', for the SELinux label.\nd {directory} 0755 {user} {user}\n"
        );
        file::replace(path.as_ref(), text, file::PUBLIC)?;
    }
    tool::run("systemd-tmpfiles", &["--create", &path]).map(drop)
}
