//! The names of the digests both sides must agree on, `verify-alg` and `csums-alg` (`spec/wire-protocol.md` §4.6).
//!
//! A different csums-alg ends a handshake; a different verify-alg only means that no verify can be begun.

use crate::auth::DigestAlg;
use crate::config::NetConfig;
use crate::connection::{Connection, Veto};
use crate::core::{AdminError, Core};
use crate::tables::refusal::ConfigError;
use crate::types::{NodeId, VolumeNr};
use palisade_wire::enums::{ConnState, ReplState};
use palisade_wire::{AlgName, Packet, SyncParam};

/// Digests of a resync or verify that the codec has to expect.
pub(crate) fn set_digest_lens(c: &mut Connection) {
    c.codec.csums_digest_len = c.csums_alg().map_or(0, DigestAlg::output_len);
    c.codec.verify_digest_len = c.net.verify_alg.map_or(0, DigestAlg::output_len);
}

impl Connection {
    /// What a resync compares blocks with, if it does. Peers with a roster always can.
    pub(crate) fn csums_alg(&self) -> Option<DigestAlg> {
        self.net.csums_alg.or(self.link.roster.then_some(DigestAlg::Sha256))
    }
}

fn wire_name(alg: Option<DigestAlg>) -> AlgName {
    alg.and_then(|a| AlgName::new(a.name())).unwrap_or_default()
}

fn named(name: &AlgName) -> Result<Option<DigestAlg>, crate::auth::AuthError> {
    if name.is_empty() { Ok(None) } else { DigestAlg::parse(name.as_str()).map(Some) }
}

impl Core {
    pub(crate) fn send_sync_param(&mut self, n: NodeId, v: VolumeNr) {
        let r = self.pds.get(&(n, v)).map_or_default(|p| p.cfg.rate);
        let Some(c) = self.conns.get(&n) else { return };
        let packet = SyncParam {
            resync_rate: r.resync_rate,
            verify_alg: wire_name(c.net.verify_alg),
            csums_alg: wire_name(c.net.csums_alg),
            c_plan_ahead: r.plan_ahead,
            c_delay_target: r.delay_target,
            c_fill_target: r.fill_target,
            c_max_rate: r.max_rate,
        };
        self.send_data(n, Some(v), Packet::SyncParam89(packet));
    }

    pub(crate) fn got_sync_param(&mut self, n: NodeId, s: &SyncParam) {
        let (csums, verify) = (named(&s.csums_alg), named(&s.verify_alg));
        let connected = self.st.connected(n);
        let Some(c) = self.conns.get_mut(&n) else { return };
        let changed = c.peer_verify_alg != s.verify_alg.as_str();
        c.peer_verify_alg = s.verify_alg.as_str().to_owned();
        if connected {
            match csums {
                Ok(csums) => c.net.csums_alg = csums,
                Err(e) => return self.drop_link(n, ConnState::ProtocolError, &e.to_string()),
            }
            if let Ok(verify) = verify {
                c.net.verify_alg = verify;
            }
            self.use_digests(n);
        } else if csums.ok() != Some(c.net.csums_alg) {
            let why = "incompatible csums-alg settings; they must match on both nodes";
            self.veto_all(n, Veto::Disconnect, why);
        } else if changed && verify.ok() != Some(c.net.verify_alg) {
            self.warn(
                n,
                "Different verify-alg settings: online verify requires the same algorithm on both nodes",
            );
        }
    }

    /// The algorithm of something that runs cannot change.
    pub(crate) fn may_change_digests(&self, n: NodeId, new: &NetConfig) -> Result<(), AdminError> {
        use ReplState as R;
        let Some(c) = self.conns.get(&n) else { return Ok(()) };
        let runs = |states: &[R]| self.st.pds.iter().any(|((m, _), p)| *m == n && states.contains(&p.repl));
        let resync = [R::SyncSource, R::SyncTarget, R::PausedSyncS, R::PausedSyncT];
        if c.net.csums_alg != new.csums_alg && runs(&resync) {
            return Err(ConfigError::CsumsResyncRunning.into());
        }
        if c.net.verify_alg != new.verify_alg && runs(&[R::VerifyS, R::VerifyT]) {
            return Err(ConfigError::VerifyRunning.into());
        }
        Ok(())
    }

    /// The administrator changed options: the peer adopts the names.
    pub(crate) fn digests_changed(&mut self, n: NodeId, old: &NetConfig) {
        let Some(c) = self.conns.get(&n).filter(|c| c.link.is_up()) else { return };
        if (c.net.csums_alg, c.net.verify_alg) == (old.csums_alg, old.verify_alg) {
            return;
        }
        if !self.st.connected(n) {
            return self.drop_link(n, ConnState::NetworkFailure, "options changed during the handshake");
        }
        for v in self.vnrs() {
            self.send_sync_param(n, v);
        }
        self.use_digests(n);
        if let Some(c) = self.conns.get_mut(&n) {
            c.peer_verify_alg = c.net.verify_alg.map_or("", DigestAlg::name).to_owned();
        }
    }

    /// From here on both directions carry digests of the present algorithms.
    pub(crate) fn use_digests(&mut self, n: NodeId) {
        let Some(c) = self.conns.get_mut(&n) else { return };
        set_digest_lens(c);
        let (mut own, mut theirs) = (c.codec, c.codec);
        own.data_digest_len = c.net.integrity_alg.map_or(0, DigestAlg::output_len);
        theirs.data_digest_len = c.peer_integrity.map_or(0, DigestAlg::output_len);
        self.set_codec(n, false, own);
        self.set_codec(n, true, theirs);
    }
}
