//! Keeps the roster's records of volumes without a working disk in a file.

use crate::core_api::{Command, Core, Input, IoError, IoId, VolumeNr};
use crate::engine::{Engine, Token};
use crate::ring::Op;
use bytes::Bytes;
use palisade_control::{Refusal, Settings, code};
use palisade_core::io::Ledger;
use palisade_host::system::may_be_virtual;
use palisade_metadata::vote_file::{self, VoteFile};
use std::io;

impl Engine {
    /// Gives a new core the roster and opens the file, if the settings enable that. Otherwise removes the file.
    pub(crate) fn set_up_roster(&mut self, core: Core) -> Result<Core, Refusal> {
        let settings = match (Settings::load(), self.record.settings.filter(|_| self.record.resumes)) {
            (Ok(all), _) => all.of_engine(&self.name, may_be_virtual()),
            (Err(e), Some(previous)) => {
                tracing::warn!("{}: using the previous engine's settings: {e}", self.name);
                previous
            }
            (Err(e), None) => return Err(Refusal::new(code::INVALID_REQUEST).with_info(e.to_string())),
        };
        self.record.settings = Some(settings);
        let path = vote_file::path_of(&self.name);
        if !settings.roster {
            if let Err(e) = vote_file::remove(&path) {
                tracing::warn!("{}: cannot remove {}: {e}", self.name, path.display());
            }
            return Ok(core);
        }
        let (file, error) = VoteFile::open(path);
        if let Some(e) = error {
            let (name, path) = (&self.name, file.path().display());
            tracing::warn!("{name}: cannot read {path}: {e}; this node does not vote until it is readmitted");
        }
        self.votes = Some(file);
        let mut core = core.with_roster();
        core.use_leases(settings.read_leases);
        Ok(core)
    }

    /// Gives the core what the file has of a new volume.
    pub(crate) fn restore_vote(&mut self, vnr: VolumeNr) {
        if let Some(file) = &self.votes {
            let ledger = file.get(&self.name, vnr.0).map(Box::new);
            self.admin(Command::RestoreVote { vnr, ledger }, |_, _| {});
        }
    }

    pub(crate) fn store_vote(&mut self, id: IoId, vnr: VolumeNr, ledger: Option<Ledger>) {
        match &mut self.votes {
            Some(file) => file.set(&self.name, vnr.0, ledger, id),
            None => self.inbox.push_back(Input::IoDone { id, result: Err(IoError) }),
        }
        self.write_votes();
    }

    fn write_votes(&mut self) {
        if let Some(write) = self.votes.as_mut().and_then(VoteFile::begin_write) {
            // The ring would pass on only an error number.
            let name = self.name.clone();
            let logged = move || {
                write().map(|()| 0).inspect_err(|e| tracing::warn!("{name}: cannot store a vote: {e}"))
            };
            self.ring.push(Token::VotesWritten, Op::call(logged));
        }
    }

    pub(crate) fn votes_written(&mut self, result: &io::Result<u32>) {
        let Some(file) = &mut self.votes else { return };
        for id in file.finish_write(result.is_ok()) {
            let result = result.as_ref().map(|_| Bytes::new()).map_err(|_| IoError);
            self.inbox.push_back(Input::IoDone { id, result });
        }
        self.write_votes();
    }

    /// Whether the engine may end: a write that outlived it could replace a newer file of its successor.
    pub(crate) fn votes_are_stored(&self) -> bool {
        self.votes.as_ref().is_none_or(VoteFile::is_idle)
    }
}
