//! Another name for a running resource: its sockets, its lock and its links follow; nobody is disconnected.
//!
//! The name of a systemd unit cannot change while it runs: `palisaded@OLD` goes on serving until the resource is down.

use crate::control::ReplyTo;
use crate::core_api::VolumeNr;
use crate::engine::Engine;
use crate::process;
use palisade_control::{Event, Refusal, Reply, code};
use std::path::{Path, PathBuf};

/// The link to a volume's device node below the name of its resource. `plain`: the only volume was configured without a
/// number, and so is its link.
fn link_by_res(resource: &str, vnr: VolumeNr, plain: bool) -> PathBuf {
    let link = Path::new("/dev/drbd/by-res").join(resource);
    if plain { link } else { link.join(vnr.to_string()) }
}

impl Engine {
    /// The link to a volume's device node below the name of this resource.
    pub(crate) fn link_by_res(&self, vnr: VolumeNr) -> PathBuf {
        link_by_res(&self.name, vnr, self.has_plain_link())
    }

    fn has_plain_link(&self) -> bool {
        self.local.handlers.contains_key(palisade_control::PLAIN_LINK)
    }

    /// Carries out `rename-resource`.
    pub(crate) fn rename(&mut self, to: ReplyTo, new: &str) -> Result<(), Refusal> {
        let refuse = |code, why: String| Refusal::new(code).with_info(why);
        if !process::is_resource_name(new) {
            return Err(refuse(code::INVALID_REQUEST, format!("Invalid resource name '{new}'.")));
        }
        if new == self.name {
            self.reply(to, Reply::done());
            return Ok(());
        }
        if self.views.any() {
            let why = "The resource has a view, whose socket is named after it; delete the view first.";
            return Err(refuse(code::RES_IN_USE, why.to_owned()));
        }
        let claimed = process::claim(&self.runtime, new)
            .map_err(|e| refuse(code::INVALID_REQUEST, format!("Cannot lock resource name {new}: {e}.")))?;
        let Some(lock) = claimed else {
            return Err(refuse(code::ALREADY_EXISTS, format!("Another engine serves resource {new}.")));
        };
        self.drop_record();
        self.control_renamed(new)
            .map_err(|e| refuse(code::INVALID_REQUEST, format!("Cannot rename the control socket: {e}.")))?;
        let old = std::mem::replace(&mut self.name, new.to_owned());
        // The old name is free from here on.
        self.lock = lock;
        self.nbd_renamed();
        self.close_guest_sockets(&[]);
        self.update_guest_sockets();
        for vnr in self.front.nodes.keys() {
            let plain = self.has_plain_link();
            move_link(&link_by_res(&old, *vnr, plain), &link_by_res(new, *vnr, plain));
        }
        if let Some(core) = &mut self.core {
            core.rename(new);
        }
        tracing::info!("{old}: renamed to {new}");
        palisade_os::systemd::ready(Some(new));
        self.publish_event(&Event::Rename { resource: old, new_name: new.to_owned() });
        self.reply(to, Reply::done());
        Ok(())
    }
}

/// Moves the link to a device node from the old name of its resource to the new one.
fn move_link(old: &Path, new: &Path) {
    let Ok(node) = std::fs::read_link(old) else { return };
    let made = new.parent().map_or(Ok(()), std::fs::create_dir_all);
    if let Err(e) = made.and_then(|()| std::os::unix::fs::symlink(&node, new)) {
        tracing::warn!("cannot create symlink {}: {e}", new.display());
    }
    let _ = std::fs::remove_file(old);
    // Fails, as it should, while another volume has a link in this folder.
    let _ = old.parent().map(std::fs::remove_dir);
}
