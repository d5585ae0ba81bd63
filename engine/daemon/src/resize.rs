//! Backing devices that change their size under a running engine.
//!
//! The core asks how large they are, and decides. This file measures them, and keeps a device that is in use from shrinking.

use crate::control::ReplyTo;
use crate::core_api::{Command, Core, Input, Resize, VolumeNr};
use crate::engine::Engine;
use crate::flow::refusal;
use palisade_control::{Refusal, Reply, code};
use palisade_wire::{TwopcBody, TwopcRequest};

impl Engine {
    /// Carries out `resize`.
    pub(crate) fn resize(&mut self, to: ReplyTo, command: &palisade_control::Command) -> Result<(), Refusal> {
        let palisade_control::Command::Resize {
            minor,
            size_sectors,
            assume_peer_has_space,
            assume_clean,
            al_stripes,
            al_stripe_size_kib,
        } = *command
        else {
            return Ok(());
        };
        if al_stripe_size_kib.is_some_and(|kib| !kib.is_multiple_of(4)) {
            let why = "The activity log uses 4 KiB blocks; 'al-stripe-size-kB' must be a multiple of 4.";
            return Err(Refusal::new(code::INVALID_REQUEST).with_info(why));
        }
        let resize = Resize {
            vnr: self.volume(minor)?,
            size_sectors: size_sectors.unwrap_or(0),
            assume_peer_has_space,
            assume_clean,
            al_stripes,
            al_stripe_size_4k: al_stripe_size_kib.map(|kib| kib / 4),
        };
        if let Some(users) = self.users_against_shrink(resize.vnr, resize.size_sectors) {
            let why = format!("/dev/drbd{minor} cannot shrink while it is in use: {users}");
            return Err(Refusal::new(code::DEVICE_IN_USE).with_info(why));
        }
        self.admin(Command::Resize(resize), move |engine, result| match result {
            Ok(()) => engine.reply_when_resized(to, resize.vnr),
            Err(refused) => engine.reply(to, Reply::Refused(refusal(refused))),
        });
        Ok(())
    }

    /// The users of the device node, if there are any and `sectors` would shrink it.
    fn users_against_shrink(&self, vnr: VolumeNr, sectors: u64) -> Option<String> {
        let bytes = *self.front.sizes.get(&vnr)?;
        if sectors == 0 || sectors.saturating_mul(512) >= bytes {
            return None;
        }
        // The result of the last scan may be a second old.
        let users = match self.front.nodes.get(&vnr)?.export.in_use() {
            Ok(users) => users,
            Err(e) => return Some(format!("cannot list its users: {e}")),
        };
        // udev probes the device just after resize2fs has closed it.
        let users = users.iter().filter(|user| !self.is_probe(vnr, user));
        Some(users.map(ToString::to_string).collect::<Vec<_>>().join(", ")).filter(|users| !users.is_empty())
    }

    /// Makes the core decline a peer's request to shrink a device node that is in use. Returns the volume whose openers the
    /// caller has to report again once the core has handled the request.
    ///
    /// At other times the core does not count the users of a Primary's node: a demotion deals with them before it asks the core.
    pub(crate) fn guard_against_shrink(
        &mut self,
        volume: Option<u16>,
        request: &TwopcRequest,
    ) -> Option<VolumeNr> {
        let TwopcBody::Resize { user_size, .. } = request.body else { return None };
        let vnr = VolumeNr(volume?);
        let users = self.users_against_shrink(vnr, user_size)?;
        tracing::warn!("{}/{vnr}: the device cannot shrink while it is in use: {users}", self.name);
        self.report_openers(vnr, 1);
        Some(vnr)
    }

    /// The core wants to know how large the devices of a volume are.
    pub(crate) fn measure(&mut self, vnr: VolumeNr) {
        let found = self.backings.get(&vnr).and_then(|backing| match backing.measure() {
            Ok(found) => Some(found),
            Err(e) => {
                tracing::error!("{}/{vnr}: cannot get the size of the backing device: {e}", self.name);
                None
            }
        });
        self.inbox.push_back(Input::Measured { vnr, found });
    }

    /// The value of the disk option `size` that is in force; `None`: all there is room for.
    pub(crate) fn size_option(&self, vnr: VolumeNr) -> Option<String> {
        let sectors = self.core.as_ref().map_or(0, |core| Core::size_limit(core, vnr));
        (sectors > 0).then(|| sectors.to_string())
    }
}
