//! What a Primary that runs DRBD 8.4.11 was recorded to send, told to a core in the place of its replica: the core has
//! to follow, and to end with the Primary's data.
//!
//! The recorded replica's own packets say when this one is to disconnect. Blocks of a resync are answered when they are
//! asked for, with what the recorded Primary had there.

use crate::harness::{Cluster, V, id, net};
use bytes::Bytes;
use common::{Agreement, Link, Raw, links};
use palisade_core::config::NetConfig;
use palisade_core::io::{Command, Stream};
use palisade_wire::enums::{ConnState, DiskState, ReplState};
use palisade_wire::{Data, DpFlags, ID_SYNCER, Packet, decode};
use std::path::Path;
use std::time::Duration;

#[path = "../../../wire/tests/it/common/mod.rs"]
#[allow(dead_code)]
mod common;

/// Larger than any recorded disk.
const DISK: u64 = 20 << 20;

struct Play {
    cluster: Cluster,
    /// The Primary's disk.
    image: Vec<u8>,
    /// Its newest generation.
    current: u64,
}

impl Play {
    fn write(&mut self, sector: u64, data: &[u8]) {
        let at = sector as usize * 512;
        self.image[at..at + data.len()].copy_from_slice(data);
    }

    /// Answers pings and requests of a resync until the replica asks for nothing more.
    fn answer(&mut self) {
        for _ in 0..400 {
            let mut quiet = true;
            for sent in std::mem::take(&mut self.cluster.sent) {
                match sent.packet {
                    Packet::Ping => {
                        self.cluster.play(Stream::Control, Some(0), Packet::PingAck, Bytes::new());
                    }
                    Packet::RsDataRequest(r) => {
                        assert_eq!(r.block_id, ID_SYNCER);
                        let at = r.sector as usize * 512;
                        let data = Bytes::copy_from_slice(&self.image[at..at + r.blksize as usize]);
                        let (sector, dp_flags) = (r.sector, DpFlags::empty());
                        let reply = Data { sector, block_id: ID_SYNCER, seq_num: 0, dp_flags };
                        self.cluster.play(Stream::Data, Some(0), Packet::RsDataReply(reply), data);
                        quiet = false;
                    }
                    _ => {}
                }
            }
            let resyncs = self.cluster.repl(0, 1) == ReplState::SyncTarget;
            if quiet && !resyncs {
                return;
            }
            self.cluster.advance(Duration::from_millis(20));
        }
    }

    fn packet(&mut self, raw: &Raw, packet: Packet, data: Bytes) {
        match &packet {
            // Answers to what the recorded replica sent.
            Packet::Ping | Packet::PingAck | Packet::RsDataReply(_) => return,
            Packet::Data(d) => self.write(d.sector, &data),
            Packet::Trim(t) | Packet::Zeroes(t) => self.write(t.sector, &vec![0; t.size as usize]),
            Packet::Uuids(u) => self.current = u.current,
            _ => {}
        }
        self.cluster.play(raw.stream, raw.header.volume, packet, data);
        self.answer();
    }

    fn link(&mut self, link: &Link, primary: usize) {
        // What the Primary wrote while it was alone is in what it resyncs.
        for raw in link.iter().filter(|r| r.header.cmd == palisade_wire::Cmd::RsDataReply) {
            let payload = raw.payload();
            let sector = u64::from_be_bytes(payload[..8].try_into().unwrap());
            self.write(sector, &payload[24..]);
        }
        self.cluster.wait("link", |c| c.linked(0, 1));
        let (mut agreement, mut leaves) = (Agreement::default(), false);
        for raw in link {
            let (packet, _, data) =
                decode(&raw.header, raw.payload(), raw.stream, &agreement.ctx(raw)).unwrap();
            agreement.observe(raw, &packet);
            if matches!(packet, Packet::InitialData | Packet::InitialMeta) {
                continue;
            }
            if raw.side == primary {
                self.packet(raw, packet, data);
            } else if let Packet::ConnStChgReq(r) = packet {
                assert_eq!(r.val.conn(), ConnState::Disconnecting.as_u8());
                leaves = true;
                self.cluster.begin(0, Command::Disconnect { peer: id(1), force: false });
            }
            if !self.cluster.linked(0, 1) {
                assert!(leaves, "the link was dropped in frame {}", raw.frame);
                break;
            }
        }
        self.answer();
        self.cluster.break_link(0, 1);
        self.cluster.settle();
        if self.cluster.nodes[0].core.state().cstate(id(1)) == ConnState::StandAlone {
            let again = Command::Connect { peer: id(1), discard_my_data: false, tentative: false };
            self.cluster.ok(0, again);
        }
    }
}

fn follow(name: &str, mut options: NetConfig) {
    options.auth = None;
    let captures = Path::new(env!("CARGO_MANIFEST_DIR")).join("../wire/tests/captures/8.4.11");
    let path = captures
        .read_dir()
        .unwrap()
        .map(|e| e.unwrap().path())
        .find(|p| p.file_name().is_some_and(|f| f.to_string_lossy().starts_with(name)));
    let links = links(&path.expect("the recording is there"));
    let writes = |side| {
        links.iter().flatten().filter(|r| r.side == side && r.header.cmd == palisade_wire::Cmd::Data).count()
    };
    let primary = usize::from(writes(1) > writes(0));
    let mut play =
        Play { cluster: Cluster::beside_played(DISK, options), image: vec![0; DISK as usize], current: 0 };
    for link in &links {
        play.link(link, primary);
    }
    let core = &play.cluster.nodes[0].core;
    assert!(core.state().disk(V) >= DiskState::Outdated, "{:?}", core.state());
    let size = play.cluster.nodes[0].size as usize;
    assert!(size > 0 && play.cluster.nodes[0].data[..size] == play.image[..size], "the data differs");
    let current = play.cluster.superblock(0).unwrap().current_uuid;
    assert_eq!(current | 1, play.current | 1, "the generation differs");
}

#[test]
fn initial_sync() {
    follow("04-initial-sync", net());
}

#[test]
fn writes() {
    follow("06-writes-c", net());
    follow("07-writes-b", NetConfig { protocol: palisade_wire::WireProtocol::B, ..net() });
    follow("14-fio", net());
}

#[test]
fn reconnects() {
    follow("10-reconnect-plain", net());
    follow("18-link-cut", net());
}
