//! Lists and deletes views and checkpoints. A command that changes them runs alone.

use super::View;
use super::device::detach_all;
use crate::control::ReplyTo;
use crate::engine::Engine;
use palisade_control::{Payload, Refusal, Reply, ViewList, code};

const NAME_LEN_MAX: usize = 64;

impl Engine {
    /// Carries out `snapshots view list`.
    pub(crate) fn list_views(&mut self, to: ReplyTo) {
        let views = self.views.list.iter().map(View::status).collect();
        let list = ViewList { views, checkpoints: self.checkpoints.status() };
        self.reply(to, Reply::with(Payload::Views(list)));
    }

    /// Replies with a part of a view's scrub records.
    pub(crate) fn view_records(
        &mut self,
        to: ReplyTo,
        name: &str,
        vnr: u16,
        first: u64,
        count: u16,
    ) -> Result<(), Refusal> {
        let volume = self.views.find(name).and_then(|view| view.volumes.iter().find(|one| one.vnr.0 == vnr));
        let volume =
            volume.ok_or_else(|| refuse(format!("volume {vnr} has no view '{}'", name.escape_debug())))?;
        let words = volume.scrub_records.iter().skip(first as usize).take(count.into()).copied().collect();
        self.reply(to, Reply::with(Payload::ScrubRecords(words)));
        Ok(())
    }

    /// Carries out `snapshots view delete`.
    pub(crate) fn delete_view(&mut self, to: ReplyTo, name: String, force: bool) -> Result<(), Refusal> {
        self.check_views_idle()?;
        check_name("view", &name).map_err(refuse)?;
        let Some(view) = self.views.find(&name) else {
            return Err(refuse(format!(
                "there is no view '{name}' on this node; see 'palisade snapshots view list'"
            )));
        };
        let clients: usize = view.volumes.iter().map(|volume| volume.server.clients()).sum();
        if clients > 0 && !force {
            let why = format!("view '{name}' has {clients} NBD connection(s); close them, or use --force");
            return Err(Refusal::new(code::DEVICE_IN_USE).with_info(why));
        }
        let devices = view.devices();
        self.views.busy = true;
        self.offload(
            move || detach_all(&devices, force),
            move |engine, detached| {
                if detached.is_ok() || force {
                    engine.remove_view(&name);
                    tracing::info!("{}: deleted view '{name}'", engine.name);
                }
                engine.finish_view_command(to, detached.map(|()| Reply::done()));
            },
        );
        Ok(())
    }

    /// Carries out `snapshots view forget`. A checkpoint can vanish at any time, so a script must be able to forget one that has.
    pub(crate) fn delete_checkpoint(&mut self, to: ReplyTo, name: &str) -> Result<(), Refusal> {
        self.check_views_idle()?;
        check_name("checkpoint", name).map_err(refuse)?;
        let existed = self.checkpoints.remove(name);
        let warnings = Vec::from_iter((!existed).then(|| format!("this node has no checkpoint '{name}'")));
        self.reply(to, Reply::Ok { payload: Payload::None, warnings });
        Ok(())
    }

    pub(super) fn remove_view(&mut self, name: &str) {
        for volume in self.views.find(name).into_iter().flat_map(|view| &view.volumes) {
            volume.image.close("it was deleted");
        }
        self.release_failed();
        self.views.list.retain(|view| view.request.name != name);
    }

    pub(super) fn check_views_idle(&self) -> Result<(), Refusal> {
        if self.views.busy {
            let why = "another view is being created or deleted; retry when that has finished";
            return Err(Refusal::new(code::IN_TRANSIENT_STATE).with_info(why));
        }
        Ok(())
    }

    pub(super) fn finish_view_command(&mut self, to: ReplyTo, result: Result<Reply, String>) {
        self.views.busy = false;
        self.reply(to, result.unwrap_or_else(|why| Reply::Refused(refuse(why))));
    }
}

pub(super) fn refuse(why: String) -> Refusal {
    Refusal::new(code::INVALID_REQUEST).with_info(why)
}

/// A name becomes part of paths and of an NBD metadata context.
pub(super) fn check_name(kind: &str, name: &str) -> Result<(), String> {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"_-".contains(&byte);
    if (1..=NAME_LEN_MAX).contains(&name.len()) && !name.starts_with('-') && name.bytes().all(is_allowed) {
        return Ok(());
    }
    Err(format!(
        "invalid {kind} name '{}'; use up to {NAME_LEN_MAX} letters, digits, '_' and '-', and do not start with '-'",
        name.escape_debug()
    ))
}
