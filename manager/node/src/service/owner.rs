//! The user who owns the files of a service. Its IDs differ between installations.

use std::ffi::OsStr;
use std::fs;
use std::os::unix::fs::{MetadataExt, chown};
use std::path::Path;

use anyhow::{Context, Result};
use nix::unistd::User;
use palisade_os::child;
use palisade_plan::definition;
use serde::{Deserialize, Serialize};

use super::kind::Kind;
use crate::tool;

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct Owner {
    uid: u32,
    gid: u32,
}

impl Owner {
    /// On this node. `None` if the service has no user of its own here.
    pub fn of(service: &definition::Service) -> Option<Self> {
        let kind = service.unit.clone().map(Kind::Unit).or_else(|| Kind::without_argument(&service.kind))?;
        Self::of_kind(&kind).ok()?
    }

    fn of_kind(kind: &Kind) -> Result<Option<Self>> {
        user(kind)?.map(|user| ids(&user).map(|(uid, gid)| Self { uid, gid })).transpose()
    }

    /// Gives its files below `root` to the user of the service on this node. It follows no link, and root keeps its files.
    pub fn pass_on(self, root: &Path, kind: &Kind) -> Result<()> {
        let Some(heir) = Self::of_kind(kind)? else { return Ok(()) };
        for (mark, old, new) in [("+", self.uid, heir.uid), (":+", self.gid, heir.gid)] {
            if old != new && old != 0 {
                let (from, to) = (format!("--from={mark}{old}"), format!("{mark}{new}"));
                tool::run_to_end("chown", &["-hRP", &from, "--", &to, &root.to_string_lossy()])?;
            }
        }
        Ok(())
    }
}

fn find(user: &str) -> Result<User> {
    User::from_name(user)?.with_context(|| format!("user {user} does not exist"))
}

/// The user ID and the group ID.
pub fn ids(user: &str) -> Result<(u32, u32)> {
    find(user).map(|found| (found.uid.as_raw(), found.gid.as_raw()))
}

/// A program of a database, with the user and the home directory that the resource agent gives the server.
pub fn command(
    user: &str,
    program: &str,
    args: impl IntoIterator<Item = impl AsRef<OsStr>>,
) -> Result<child::Command> {
    let User { uid, gid, dir, .. } = find(user)?;
    let head = [format!("--reuid={uid}").into(), format!("--regid={gid}").into(), "--init-groups".into()];
    let program = palisade_os::program::find(program)?.into_os_string();
    let all = head.into_iter().chain([program]).chain(args.into_iter().map(|arg| arg.as_ref().to_owned()));
    let command = child::Command::new("setpriv", all).clean_env().current_dir("/".as_ref());
    Ok(command.envs([("HOME", dir.as_os_str()), ("LC_ALL", "C".as_ref())]))
}

/// The name of the user that a service runs as on this node, if its IDs can differ between nodes.
pub fn user(kind: &Kind) -> Result<Option<String>> {
    Ok(match kind {
        Kind::Unit(unit) => {
            let args = ["show", "--property=User,DynamicUser", "--", &format!("{unit}.service")];
            let shown = tool::run("systemctl", &args)?;
            // A number is the same everywhere, and systemd itself gives a dynamic user its files.
            let is_named = |user: &&str| {
                !user.bytes().all(|byte| byte.is_ascii_digit()) && !shown.contains("DynamicUser=yes")
            };
            shown.lines().find_map(|line| line.strip_prefix("User=")).filter(is_named).map(str::to_owned)
        }
        _ => kind.user().map(str::to_owned),
    })
}

/// Gives the root of an unused file system the owner and the mode of its mount point. If that is root's or missing, it goes to the
/// user of the unit.
pub fn hand_to_unit(root: &Path, unit: &str, mount: Option<&str>) -> Result<()> {
    let is_roots = |found: &fs::Metadata| (found.uid(), found.gid()) == (0, 0);
    if !is_roots(&fs::metadata(root)?)
        || fs::read_dir(root)?.flatten().any(|entry| entry.file_name() != "lost+found")
    {
        return Ok(());
    }
    if let Some(model) = mount.and_then(|at| fs::metadata(at).ok()) {
        fs::set_permissions(root, model.permissions())?;
        if !is_roots(&model) {
            return Ok(chown(root, Some(model.uid()), Some(model.gid()))?);
        }
    }
    if let Some(Owner { uid, gid }) = Owner::of_kind(&Kind::Unit(unit.to_owned()))? {
        return Ok(chown(root, Some(uid), Some(gid))?);
    }
    let number =
        tool::run("systemctl", &["show", "--value", "--property=User", "--", &format!("{unit}.service")])?;
    Ok(chown(root, number.trim().parse().ok(), None)?)
}
