//! How two nodes greet each other on a new link: features, authentication, P_PROTOCOL (`spec/wire-protocol.md` §4).
//!
//! Nothing that a stranger can send may end a connection for good.

use crate::auth::{self, DigestAlg};
use crate::connection::Phase;
use crate::core::Core;
use crate::drbd84::APV_KERNEL;
use crate::io::{CodecCtx, Stream};
use crate::link::{APV_MAX, APV_MIN};
use crate::types::NodeId;
use bytes::Bytes;
use palisade_wire::enums::ConnState;
use palisade_wire::{APV_V9, AlgName, ConnFlags, ConnectionFeatures, Features, Packet, Protocol};
use std::time::Duration;

/// So many refused handshakes in a row with a peer that has not authenticated itself end a connection for good.
const REFUSALS_MAX: u32 = 3;
/// The peer sends a challenge, and none is configured here.
const NO_SECRET: &str =
    "the peer requires authentication; configure cram-hmac-alg and shared-secret on both nodes";

impl Core {
    /// The peer is an engine of this version, which adds the same rules to DRBD's.
    pub(crate) fn is_engine(&self, n: NodeId) -> bool {
        self.conns.get(&n).is_some_and(|c| c.alike)
    }

    pub(crate) fn got_features(&mut self, n: NodeId, f: &ConnectionFeatures) {
        let Some(c) = self.conns.get_mut(&n) else { return };
        if c.link.phase != Phase::Features {
            return self.drop_link(n, ConnState::ProtocolError, "duplicate P_CONNECTION_FEATURES");
        }
        let peer_max = f.effective_max();
        let apv = APV_MAX.min(peer_max);
        let drbd84 = apv < APV_V9;
        let refusal = self.refuses_84(n, f).or_else(|| {
            (f.protocol_min > APV_MAX || !drbd84 && peer_max < APV_MIN).then(|| {
                format!(
                    "incompatible DRBD dialects: I support {APV_MIN}-{APV_MAX}, peer supports {}-{peer_max}",
                    f.protocol_min
                )
            })
        });
        if let Some(text) = refusal {
            return self.refuse_stranger(n, &text);
        }
        let ids = (f.sender_node_id, f.receiver_node_id);
        // 8.4 has no node ids.
        if !drbd84 && ids != (n.get().into(), self.me.get().into()) {
            let text = format!(
                "peer presented node IDs {} -> {}, expected {n} -> {}; check the node-id statements on both nodes",
                ids.0, ids.1, self.me
            );
            return self.drop_link(n, ConnState::NetworkFailure, &text);
        }
        let features = self.features;
        let Some(c) = self.conns.get_mut(&n) else { return };
        c.apv = apv;
        c.features = features & f.features;
        c.alike = features == f.features && f.protocol_min != APV_KERNEL;
        if apv == 121 && c.features.contains(Features::RESYNC_DAGTAG) {
            let why = "peer's protocol 121 with resync dagtags is known to be broken; upgrade the peer";
            return self.give_up(n, why);
        }
        c.codec.apv = apv;
        c.codec.features = c.features;
        crate::verify::set_digest_lens(c);
        let ctx = c.codec;
        let auth = c.net.auth.is_some();
        c.link.phase = if auth { Phase::Challenge } else { Phase::Protocol };
        let owes_ping_ack = c.link.owes_ping_ack;
        self.set_codec(n, true, ctx);
        self.set_codec(n, false, ctx);
        if owes_ping_ack {
            self.answer_ping(n);
        }
        self.info(n, format!("Handshake to peer {n} successful: Agreed network protocol version {apv}"));
        if auth {
            let mut challenge = [0u8; 64];
            self.rng.fill(&mut challenge);
            let challenge = Bytes::copy_from_slice(&challenge);
            self.update_connection(n, |c| c.link.challenge = challenge.clone());
            self.send(n, Stream::Data, None, Packet::AuthChallenge, Bytes::new(), challenge);
        } else {
            self.send_protocol(n);
        }
    }

    pub(crate) fn got_challenge(&mut self, n: NodeId, data: &[u8]) {
        let Some(c) = self.conns.get_mut(&n) else { return };
        let Some((alg, secret)) = &c.net.auth else {
            return self.give_up(n, NO_SECRET);
        };
        if c.link.phase != Phase::Challenge {
            return self.drop_link(n, ConnState::ProtocolError, "unexpected P_AUTH_CHALLENGE");
        }
        let answer = auth::check_challenge(c.apv, &c.link.challenge, data)
            .and_then(|()| auth::response(*alg, secret, c.apv, data, self.me.get()));
        match answer {
            Ok(r) if c.apv < APV_V9 => {
                // The response of 8.4 does not name the node that gives it: a stranger could pass it on and be taken
                // for this node. So the peer gets it after its own response, which 8.4 gives without waiting.
                c.link.phase = Phase::Response;
                c.link.old.response = Some(Bytes::from(r));
            }
            Ok(r) => {
                c.link.phase = Phase::Response;
                self.send(n, Stream::Data, None, Packet::AuthResponse, Bytes::from(r), Bytes::new());
            }
            Err(e) => self.auth_failed(n, &e),
        }
    }

    pub(crate) fn got_response(&mut self, n: NodeId, data: &[u8]) {
        let Some(c) = self.conns.get_mut(&n) else { return };
        let Some((alg, secret)) = &c.net.auth else {
            return self.give_up(n, NO_SECRET);
        };
        if c.link.phase != Phase::Response {
            return self.drop_link(n, ConnState::ProtocolError, "unexpected P_AUTH_RESPONSE");
        }
        match auth::verify(*alg, secret, c.apv, &c.link.challenge, n.get(), data) {
            Ok(()) => {
                c.link.phase = Phase::Protocol;
                c.refusals = 0;
                if let Some(r) = c.link.old.response.take() {
                    self.send(n, Stream::Data, None, Packet::AuthResponse, r, Bytes::new());
                }
                self.info(n, "Peer authenticated");
                self.send_protocol(n);
            }
            Err(e) => self.auth_failed(n, &e),
        }
    }

    pub(crate) fn auth_failed(&mut self, n: NodeId, e: &auth::AuthError) {
        let text = format!("Authentication of peer failed: {e}");
        if e.is_permanent() {
            self.refuse_stranger(n, &text);
        } else {
            self.drop_link(n, ConnState::NetworkFailure, &text);
        }
    }

    /// Refuses a peer that has not authenticated itself for a reason that will hardly pass. Anybody at its address
    /// could give that reason, so the connection is given up only when it happens several times in a row.
    pub(crate) fn refuse_stranger(&mut self, n: NodeId, why: &str) {
        let Some(c) = self.conns.get_mut(&n) else { return };
        c.refusals += 1;
        if c.net.auth.is_none() || c.refusals >= REFUSALS_MAX {
            c.refusals = 0;
            self.give_up(n, why);
        } else {
            self.drop_link(n, ConnState::NetworkFailure, why);
        }
    }

    pub(crate) fn protocol_packet(&self, n: NodeId) -> Option<Protocol> {
        let c = self.conns.get(&n)?;
        let mut conn_flags = ConnFlags::empty();
        conn_flags.set(ConnFlags::DISCARD_MY_DATA, c.discard_my_data);
        conn_flags.set(ConnFlags::DRY_RUN, c.tentative);
        conn_flags.set(ConnFlags::ROSTER | ConnFlags::ROSTER_ANNEX, self.offers_roster && c.alike);
        conn_flags.set(ConnFlags::SCRUB, self.scrub_chunk.is_some() && c.alike);
        conn_flags.set(ConnFlags::RESTART, c.alike);
        Some(Protocol {
            protocol: c.net.protocol,
            after_sb_0p: c.net.after_sb_0pri,
            after_sb_1p: c.net.after_sb_1pri,
            after_sb_2p: c.net.after_sb_2pri,
            conn_flags,
            two_primaries: c.net.two_primaries,
            integrity_alg: c.net.integrity_alg.and_then(|a| AlgName::new(a.name())).unwrap_or_default(),
        })
    }

    pub(crate) fn send_protocol(&mut self, n: NodeId) {
        let Some(p) = self.protocol_packet(n) else { return };
        self.send_data(n, None, Packet::Protocol(p.clone()));
        self.use_integrity(n, false, &p.integrity_alg);
        for v in self.vnrs() {
            self.clear_outdated_flag(n, v);
        }
        if self.me < n && !self.speaks_84(n) {
            // The lower node does not wait for the peer's P_PROTOCOL (`spec/wire-protocol.md` §4.4).
            self.queue_connect(n, Duration::ZERO);
        }
    }

    /// What follows in this direction has the digest that its sender named.
    fn use_integrity(&mut self, n: NodeId, receive: bool, alg: &AlgName) {
        let Some(c) = self.conns.get_mut(&n) else { return };
        let alg = DigestAlg::parse(alg.as_str()).ok();
        if receive {
            c.peer_integrity = alg;
        }
        let ctx = CodecCtx { data_digest_len: alg.map_or(0, DigestAlg::output_len), ..c.codec };
        self.set_codec(n, receive, ctx);
    }

    pub(crate) fn got_protocol(&mut self, n: NodeId, p: &Protocol) {
        let Some(mine) = self.protocol_packet(n) else { return };
        let Some(c) = self.conns.get_mut(&n) else { return };
        if c.link.phase != Phase::Protocol {
            if c.net.auth.is_some() {
                let why =
                    "the peer did not authenticate; configure cram-hmac-alg and shared-secret on both nodes";
                self.give_up(n, why);
            } else {
                self.drop_link(n, ConnState::ProtocolError, "unexpected P_PROTOCOL");
            }
            return;
        }
        let discard = p.conn_flags.contains(ConnFlags::DISCARD_MY_DATA);
        let mismatch = [
            (mine.protocol != p.protocol, "protocol"),
            (mine.after_sb_0p != p.after_sb_0p.mirrored(), "after-sb-0pri"),
            (mine.after_sb_1p != p.after_sb_1p.mirrored(), "after-sb-1pri"),
            (mine.after_sb_2p != p.after_sb_2p.mirrored(), "after-sb-2pri"),
            (discard && c.discard_my_data, "discard-my-data"),
            (mine.two_primaries != p.two_primaries, "allow-two-primaries"),
            (mine.integrity_alg != p.integrity_alg, "data-integrity-alg"),
        ];
        if let Some((_, what)) = mismatch.iter().find(|x| x.0) {
            return self.give_up(n, &format!("incompatible {what} settings; they must match on both nodes"));
        }
        c.tentative |= p.conn_flags.contains(ConnFlags::DRY_RUN);
        c.link.phase = Phase::Ready;
        c.spoke_9 |= c.apv >= APV_V9 && c.net.auth.is_some();
        c.link.features_deadline = None;
        c.link.scrub = (mine.conn_flags & p.conn_flags).contains(ConnFlags::SCRUB);
        c.link.restart.is_agreed = (mine.conn_flags & p.conn_flags).contains(ConnFlags::RESTART);
        c.link.roster = (mine.conn_flags & p.conn_flags).contains(ConnFlags::ROSTER);
        c.link.annex = (mine.conn_flags & p.conn_flags).contains(ConnFlags::ROSTER_ANNEX);
        if c.link.roster {
            self.use_digests(n);
        } else {
            self.dissolve_rosters("a peer does not support it");
        }
        self.use_integrity(n, true, &p.integrity_alg);
        if self.speaks_84(n) {
            self.connect_when_heard(n);
        } else if self.me < n {
            self.queue_connect(n, Duration::ZERO);
        }
    }

    /// Adopted without comparison (`spec/wire-protocol.md` §4.5).
    pub(crate) fn got_protocol_update(&mut self, n: NodeId, p: &Protocol) {
        let Some(c) = self.conns.get_mut(&n) else { return };
        c.net.protocol = p.protocol;
        c.net.after_sb_0pri = p.after_sb_0p.mirrored();
        c.net.after_sb_1pri = p.after_sb_1p.mirrored();
        c.net.after_sb_2pri = p.after_sb_2p.mirrored();
        c.net.two_primaries = p.two_primaries;
        self.rosters_due();
        self.use_integrity(n, true, &p.integrity_alg);
    }

    /// Options of a running connection changed.
    pub(crate) fn send_protocol_update(&mut self, n: NodeId) {
        let Some(p) = self.protocol_packet(n) else { return };
        self.send_data(n, None, Packet::ProtocolUpdate(p.clone()));
        self.use_integrity(n, false, &p.integrity_alg);
    }
}
