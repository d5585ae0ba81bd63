//! Cores wired together directly: disks, links and the clock are in the hands of the test.
//!
//! Everything happens at once unless a test holds it back: I/O of one kind on one node ([`Cluster::slow`]) or
//! packets ([`Cluster::hold`]). `TRACE=1` prints packets and log lines.

use bytes::Bytes;
use palisade_core::auth::{HmacAlg, Secret};
use palisade_core::config::{CoreConfig, DiskConfig, NetConfig, QuorumOption, ResourceConfig};
use palisade_core::io::{
    AdminId, Backing, BlockId, BlockOp, BlockResult, Command, Event, Input, IoError, IoId, LinkError,
    Measured, Output, PeerSpec, Stream,
};
use palisade_core::state::State;
use palisade_core::types::{NodeId, Time, VolumeNr};
use palisade_core::{AdminError, Core, RuleSet};
use palisade_metadata::al::{initialized_block, replay};
use palisade_metadata::{Bitmap, Geometry, Kind, Layout, Superblock, Version, apply_al};
use palisade_wire::enums::{ConnState, DiskState, ReplState};
use palisade_wire::{Features, Packet};
use std::cell::Cell;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

/// The volume that every cluster has.
pub const V: VolumeNr = VolumeNr(0);
/// Another one, where a test adds it.
pub const W: VolumeNr = VolumeNr(1);
/// Bytes of a new backing device: three activity-log extents, the last one shared with the metadata.
pub const DISK: u64 = 12 << 20;
/// Sectors of an activity-log extent.
pub const EXTENT: u64 = 8192;

thread_local! {
    /// Rules that the nodes of this thread's clusters do not follow.
    pub static LEFT_OUT: Cell<RuleSet> = Cell::default();
}

pub fn id(n: u8) -> NodeId {
    NodeId::new(n).unwrap()
}

/// Options every connection starts with.
pub fn net() -> NetConfig {
    NetConfig { auth: Some((HmacAlg::Sha256, Secret::new("secret"))), ..NetConfig::default() }
}

fn layout(bytes: u64) -> Layout {
    Layout::compute(Kind::Internal, bytes, None, Geometry::new(3)).unwrap()
}

fn pair(a: u8, b: u8) -> (u8, u8) {
    (a.min(b), a.max(b))
}

/// I/O that a node can be slow with. What is written is on disk when the write completes.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Slow {
    /// Metadata writes.
    Meta,
    Read,
    /// Data writes.
    Write,
    Flush,
    Digest,
}

/// An operation the disk has not completed.
struct HeldIo {
    node: usize,
    vnr: VolumeNr,
    io: IoId,
    /// Result of a read.
    data: Bytes,
    /// First sector and payload of a data write.
    write: Option<(u64, Bytes)>,
    /// Position and payload of a metadata write.
    meta: Option<(u64, Bytes)>,
}

impl HeldIo {
    fn new(node: usize, vnr: VolumeNr, io: IoId) -> Self {
        Self { node, vnr, io, data: Bytes::new(), write: None, meta: None }
    }
}

type MetaBlocks = BTreeMap<u64, [u8; 4096]>;

type Choice = Box<dyn Fn(u8, u8, &Packet) -> bool>;

/// A packet a core has sent.
pub struct Sent {
    pub from: u8,
    pub to: u8,
    pub packet: Packet,
    pub data: Bytes,
}

pub struct Node {
    pub core: Core,
    pub data: Vec<u8>,
    /// Bytes of the backing device.
    bytes: u64,
    /// What the core last said about the size of the volume, bytes.
    pub size: u64,
    meta: MetaBlocks,
    /// Data and metadata of [`W`], which few tests have.
    second: (Vec<u8>, MetaBlocks),
    dialing: BTreeSet<NodeId>,
    admin: BTreeMap<u64, Result<(), AdminError>>,
    blocks: BTreeMap<u64, BlockResult>,
    /// Handlers run so far.
    pub handlers: Vec<&'static str>,
    /// Every state that it has had, and every event.
    pub states: Vec<State>,
    pub events: Vec<Event>,
}

impl Node {
    fn new(core: Core, bytes: u64) -> Self {
        Self {
            core,
            data: vec![0; layout(bytes).usable_sectors as usize * 512],
            bytes,
            size: 0,
            meta: BTreeMap::new(),
            second: (Vec::new(), BTreeMap::new()),
            dialing: BTreeSet::new(),
            admin: BTreeMap::new(),
            blocks: BTreeMap::new(),
            handlers: Vec::new(),
            states: Vec::new(),
            events: Vec::new(),
        }
    }

    fn disk_of(&mut self, vnr: VolumeNr) -> (&mut Vec<u8>, &mut MetaBlocks) {
        if vnr == V {
            return (&mut self.data, &mut self.meta);
        }
        self.second.0.resize(layout(self.bytes).usable_sectors as usize * 512, 0);
        (&mut self.second.0, &mut self.second.1)
    }
}

pub struct Cluster {
    pub nodes: Vec<Node>,
    /// Options of the connections that are made from now on.
    pub net: NetConfig,
    now: Time,
    quorum: QuorumOption,
    links: BTreeSet<(u8, u8)>,
    cut: BTreeSet<(u8, u8)>,
    inbox: VecDeque<(usize, Input)>,
    next: u64,
    starts: u8,
    trace: bool,
    slow: BTreeSet<(usize, Slow)>,
    held_io: Vec<HeldIo>,
    lose: Option<Choice>,
    hold: Option<Choice>,
    held_packets: Vec<(usize, Input)>,
    /// What was sent, until a test clears it.
    pub sent: Vec<Sent>,
    /// Each node takes its peer for one that runs DRBD 8.4.
    drbd84: bool,
    /// Node 1 is played by the test: no core of its own takes what is sent to it.
    played: bool,
}

// ----- making a cluster -----

impl Cluster {
    /// All nodes configured, attached to fresh disks and connecting.
    pub fn new(n: u8, quorum: QuorumOption) -> Self {
        Self::speaking(n, quorum, net(), false)
    }

    /// Two nodes that take each other for one that runs DRBD 8.4.
    pub fn speaking_84() -> Self {
        Self::speaking_84_with(|_| {})
    }

    /// The same with other options. There is no secret: each would wait for the other to answer its challenge, as 8.4
    /// does at once.
    pub fn speaking_84_with(options: impl FnOnce(&mut NetConfig)) -> Self {
        let mut net = NetConfig { auth: None, ..net() };
        options(&mut net);
        Self::speaking(2, QuorumOption::Off, net, true)
    }

    /// Node 0 attached to a disk of so many bytes; the test plays its peer, which runs DRBD 8.4.
    pub fn beside_played(bytes: u64, net: NetConfig) -> Self {
        let mut c = Self::speaking(0, QuorumOption::Off, net, false);
        c.played = true;
        for i in 0..2 {
            let core = c.new_core(i);
            c.nodes.push(Node::new(core, bytes));
        }
        c.configure(0);
        c.attach(0);
        c.connect(0);
        c
    }

    fn speaking(n: u8, quorum: QuorumOption, net: NetConfig, drbd84: bool) -> Self {
        let mut c = Self {
            nodes: Vec::new(),
            net,
            now: Time(1_000_000_000),
            quorum,
            links: BTreeSet::new(),
            cut: BTreeSet::new(),
            inbox: VecDeque::new(),
            next: 1,
            starts: 0,
            trace: std::env::var_os("TRACE").is_some(),
            slow: BTreeSet::new(),
            held_io: Vec::new(),
            lose: None,
            hold: None,
            held_packets: Vec::new(),
            sent: Vec::new(),
            drbd84,
            played: false,
        };
        for i in 0..n {
            let core = c.new_core(i);
            c.nodes.push(Node::new(core, DISK));
        }
        for i in 0..n as usize {
            c.configure(i);
            c.attach(i);
        }
        for i in 0..n as usize {
            c.connect(i);
        }
        c
    }

    /// Connected, UpToDate, node 0 Primary.
    pub fn formed(n: u8) -> Self {
        let mut c = Self::new(n, QuorumOption::Off);
        c.wait_connected();
        c.ok(0, Command::NewCurrentUuid { vnr: V, clear_bitmap: true, force_resync: false });
        c.wait("uptodate", Self::all_up_to_date);
        c.ok(0, Command::Promote { force: false });
        c
    }

    /// Three nodes with `quorum majority`, UpToDate without an initial sync, node 0 Primary.
    pub fn formed_with_quorum() -> Self {
        let mut c = Self::new(3, QuorumOption::Majority);
        c.wait_connected();
        c.ok(0, Command::NewCurrentUuid { vnr: V, clear_bitmap: true, force_resync: false });
        c.wait("uptodate", Self::all_up_to_date);
        c.ok(0, Command::Promote { force: false });
        c
    }

    fn new_core(&mut self, i: u8) -> Core {
        self.starts += 1;
        Core::new(CoreConfig {
            name: format!("r{i}"),
            node_id: id(i),
            resource: ResourceConfig { quorum: self.quorum, ..ResourceConfig::default() },
            seed: [self.starts; 32],
        })
        .without(LEFT_OUT.get())
    }

    fn peers_of(&self, i: usize) -> impl Iterator<Item = u8> + use<> {
        (0..self.nodes.len() as u8).filter(move |p| *p as usize != i)
    }

    fn configure(&mut self, i: usize) {
        self.ok(i, Command::NewVolume { vnr: V, minor: 0 });
        for p in self.peers_of(i) {
            let spec = PeerSpec { id: id(p), name: format!("n{p}"), net: self.net.clone(), diskful: true };
            self.ok(i, Command::NewPeer(spec));
        }
    }

    fn connect(&mut self, i: usize) {
        for p in self.peers_of(i) {
            self.ok(i, Command::Connect { peer: id(p), discard_my_data: false, tentative: false });
        }
    }

    pub fn attach(&mut self, i: usize) {
        self.attach_with(i, DiskConfig::default());
    }

    pub fn attach_with(&mut self, i: usize, disk: DiskConfig) {
        self.attach_volume(i, V, disk);
    }

    /// Reads the metadata as it was written, with the activity log applied (`spec/metadata.md` §7.5, §8).
    pub fn attach_volume(&mut self, i: usize, vnr: VolumeNr, disk: DiskConfig) {
        let bytes = self.nodes[i].bytes;
        let layout = layout(bytes);
        let (_, meta) = self.nodes[i].disk_of(vnr);
        let mut superblock = meta
            .get(&layout.md_offset)
            .map_or_else(|| Superblock::fresh(Version::V09, &layout), |b| Superblock::decode(b).unwrap());
        // Its activity log may have another shape.
        let layout = Layout::of_superblock(Kind::Internal, bytes, None, &superblock).unwrap();
        let mut bitmap = Bitmap::new(3, superblock.effective_size_sectors, 4096).unwrap();
        for nr in 0..bitmap.disk_blocks() {
            if let Some(block) = meta.get(&layout.bitmap_block_pos(nr)) {
                bitmap.load_block(nr, block);
            }
        }
        let mut ring = Vec::new();
        for nr in 0..layout.al_blocks() {
            ring.extend(meta.get(&layout.al_block_pos(nr)).copied().unwrap_or_else(initialized_block));
        }
        let log = replay(superblock.al_stripes, superblock.al_stripe_size_4k, &ring);
        let applied = apply_al(&mut superblock, &log, &mut bitmap).unwrap();
        for nr in bitmap.take_dirty() {
            let mut block = [0; 4096];
            bitmap.encode_block(nr, &mut block);
            meta.insert(layout.bitmap_block_pos(nr), block);
        }
        if applied.reinitialize_ring {
            for nr in 0..layout.al_blocks() {
                meta.insert(layout.al_block_pos(nr), initialized_block());
            }
        }
        meta.insert(layout.md_offset, superblock.encode());
        let backing = Backing {
            superblock,
            bitmap,
            layout,
            logical_block_size: 512,
            physical_block_size: 4096,
            discard_granularity: 4096,
            discard_zeroes: true,
            newer: None,
        };
        self.ok(i, Command::Attach { vnr, backing: Box::new(backing), disk });
    }

    /// Gives a disk that was never attached a generation, as `drbdmeta set-gi` would.
    pub fn prepare_up_to_date(&mut self, i: usize, vnr: VolumeNr) {
        let layout = layout(self.nodes[i].bytes);
        let mut superblock = Superblock::fresh(Version::V09, &layout);
        superblock.current_uuid = 0x1234_5678_9ABC_DEF0;
        superblock.flags |=
            palisade_metadata::DeviceFlags::CONSISTENT | palisade_metadata::DeviceFlags::WAS_UP_TO_DATE;
        self.nodes[i].disk_of(vnr).1.insert(layout.md_offset, superblock.encode());
    }

    /// Changes the superblock on a disk that nobody has attached, as `drbdmeta` would.
    pub fn edit_superblock(&mut self, i: usize, change: impl FnOnce(&mut Superblock)) {
        let at = layout(self.nodes[i].bytes).md_offset;
        let block = self.nodes[i].meta.get_mut(&at).expect("a superblock was written");
        let mut superblock = Superblock::decode(block).unwrap();
        change(&mut superblock);
        *block = superblock.encode();
    }

    /// The backing device becomes larger; what is there holds that byte.
    pub fn grow_disk(&mut self, i: usize, bytes: u64, byte: u8) {
        self.nodes[i].bytes = bytes;
        self.nodes[i].data.resize(layout(bytes).usable_sectors as usize * 512, byte);
    }

    /// Fresh metadata at the end of the backing device.
    pub fn recreate(&mut self, i: usize) {
        self.nodes[i].meta.clear();
    }

    /// The superblock at the end of the backing device, as it is on disk.
    pub fn superblock(&self, i: usize) -> Option<Superblock> {
        let block = self.nodes[i].meta.get(&layout(self.nodes[i].bytes).md_offset)?;
        Superblock::decode(block).ok()
    }

    /// The node dies; operations its disk was slow with never happen.
    pub fn crash(&mut self, i: usize) {
        self.held_io.retain(|h| h.node != i);
        self.slow.retain(|(n, _)| *n != i);
        for p in self.peers_of(i) {
            self.break_link(i as u8, p);
        }
        self.inbox.retain(|(n, _)| *n != i);
        let core = self.new_core(i as u8);
        let node = &mut self.nodes[i];
        node.core = core;
        node.dialing.clear();
        node.blocks.clear();
        self.settle();
    }

    /// The node is back after [`Self::crash`].
    pub fn start(&mut self, i: usize) {
        self.configure(i);
        self.attach(i);
        self.connect(i);
    }
}

// ----- commands and I/O -----

impl Cluster {
    /// Hands a command in without waiting for the answer.
    pub fn begin(&mut self, i: usize, c: Command) -> u64 {
        let a = self.next;
        self.next += 1;
        self.inbox.push_back((i, Input::Admin(AdminId(a), c)));
        self.settle();
        a
    }

    pub fn answer(&mut self, i: usize, a: u64) -> Option<Result<(), AdminError>> {
        self.nodes[i].admin.remove(&a)
    }

    pub fn admin(&mut self, i: usize, c: Command) -> Result<(), AdminError> {
        let a = self.begin(i, c);
        for _ in 0..200 {
            if let Some(r) = self.answer(i, a) {
                return r;
            }
            self.advance(Duration::from_millis(50));
        }
        panic!("command not answered: {:?}", self.nodes[i].core.state());
    }

    pub fn ok(&mut self, i: usize, c: Command) {
        let text = format!("{c:?}");
        if let Err(e) = self.admin(i, c) {
            panic!("node {i}: {text}: {e}");
        }
    }

    /// So many have the device open for writing.
    pub fn openers(&mut self, i: usize, rw: u32) {
        self.inbox.push_back((i, Input::Openers { vnr: V, rw, ro: 0, only_probes: false }));
        self.settle();
    }

    /// So many have the device open to read.
    pub fn readers(&mut self, i: usize, ro: u32) {
        self.inbox.push_back((i, Input::Openers { vnr: V, rw: 0, ro, only_probes: false }));
        self.settle();
    }

    /// Hands a request in without waiting for its completion.
    pub fn submit(&mut self, i: usize, op: BlockOp) -> u64 {
        let b = self.next;
        self.next += 1;
        self.inbox.push_back((i, Input::Block { id: BlockId(b), vnr: V, op }));
        self.settle();
        b
    }

    /// A write of 4 KiB, not waited for.
    pub fn submit_write(&mut self, i: usize, sector: u64, byte: u8) -> u64 {
        self.submit(i, BlockOp::Write { sector, data: Bytes::from(vec![byte; 4096]), fua: false })
    }

    pub fn result(&self, i: usize, b: u64) -> Option<&BlockResult> {
        self.nodes[i].blocks.get(&b)
    }

    /// Waits up to two seconds.
    pub fn completion(&mut self, i: usize, b: u64) -> BlockResult {
        for _ in 0..40 {
            if let Some(r) = self.nodes[i].blocks.remove(&b) {
                return r;
            }
            self.advance(Duration::from_millis(50));
        }
        panic!("request not completed: {:?}", self.nodes[i].core.state());
    }

    pub fn io(&mut self, i: usize, op: BlockOp) -> BlockResult {
        let b = self.submit(i, op);
        self.completion(i, b)
    }

    pub fn write(&mut self, i: usize, sector: u64, len: usize, byte: u8) {
        let r = self.io(i, BlockOp::Write { sector, data: Bytes::from(vec![byte; len]), fua: false });
        assert_eq!(r, BlockResult::Done);
    }

    /// The first byte a read through node `i` gives.
    pub fn read(&mut self, i: usize, sector: u64) -> u8 {
        match self.io(i, BlockOp::Read { sector, len: 4096 }) {
            BlockResult::Data(d) => d[0],
            other => panic!("read gave {other:?}"),
        }
    }

    /// A packet of the node that the test plays.
    pub fn play(&mut self, stream: Stream, volume: Option<u16>, packet: Packet, data: Bytes) {
        let input = Input::Packet { peer: id(1), stream, volume, packet, digest: Bytes::new(), data };
        self.inbox.push_back((0, input));
        self.settle();
    }

    /// A packet in the name of node `from`, whose core has not sent it.
    pub fn inject(&mut self, from: u8, to: usize, stream: Stream, packet: Packet) {
        self.inbox.push_back((
            to,
            Input::Packet {
                peer: id(from),
                stream,
                volume: Some(V.0),
                packet,
                digest: Bytes::new(),
                data: Bytes::new(),
            },
        ));
        self.settle();
    }
}

// ----- slow disks -----

impl Cluster {
    pub fn slow(&mut self, i: usize, what: Slow) {
        self.slow.insert((i, what));
    }

    /// Disks are fast again and complete everything, oldest first.
    pub fn release(&mut self) {
        self.slow.clear();
        for h in std::mem::take(&mut self.held_io) {
            self.land(h);
        }
        self.settle();
    }

    /// The oldest operation completes; what comes later is still held.
    pub fn release_one(&mut self) {
        let h = self.held_io.remove(0);
        self.land(h);
        self.settle();
    }

    /// So many of them complete, or all.
    pub fn release_up_to(&mut self, count: usize) {
        for _ in 0..count {
            if self.held() > 0 {
                self.release_one();
            }
        }
    }

    /// Everything held fails.
    pub fn fail_held(&mut self) {
        self.slow.clear();
        for h in std::mem::take(&mut self.held_io) {
            self.inbox.push_back((h.node, Input::IoDone { id: h.io, result: Err(IoError) }));
        }
        self.settle();
    }

    pub fn held(&self) -> usize {
        self.held_io.len()
    }

    /// Data writes in progress that touch the sector.
    pub fn writes_in_flight(&self, i: usize, sector: u64) -> usize {
        let touches = |(at, data): &(u64, Bytes)| *at <= sector && sector < at + data.len() as u64 / 512;
        self.held_io.iter().filter(|h| h.node == i && h.write.as_ref().is_some_and(touches)).count()
    }

    fn land(&mut self, h: HeldIo) {
        let (disk, meta) = self.nodes[h.node].disk_of(h.vnr);
        if let Some((sector, data)) = h.write {
            let at = sector as usize * 512;
            disk[at..at + data.len()].copy_from_slice(&data);
        }
        if let Some((pos, data)) = h.meta {
            for (nr, block) in data.as_chunks().0.iter().enumerate() {
                meta.insert(pos + nr as u64 * 4096, *block);
            }
        }
        self.inbox.push_back((h.node, Input::IoDone { id: h.io, result: Ok(h.data) }));
    }
}

// ----- links -----

impl Cluster {
    /// Packets that are lost from now on.
    pub fn lose(&mut self, choice: impl Fn(u8, u8, &Packet) -> bool + 'static) {
        self.lose = Some(Box::new(choice));
    }

    pub fn lose_nothing(&mut self) {
        self.lose = None;
    }

    /// Packets that stay on the way from now on.
    pub fn hold(&mut self, choice: impl Fn(u8, u8, &Packet) -> bool + 'static) {
        self.hold = Some(Box::new(choice));
    }

    /// Held packets arrive.
    pub fn deliver(&mut self) {
        self.hold = None;
        self.inbox.extend(std::mem::take(&mut self.held_packets));
        self.settle();
    }

    /// Changes the data of held packets.
    pub fn tamper(&mut self, change: impl Fn(&mut Bytes)) {
        for (_, input) in &mut self.held_packets {
            if let Input::Packet { data, .. } = input {
                change(data);
            }
        }
    }

    pub fn held_packets(&self) -> usize {
        self.held_packets.len()
    }

    /// The sockets break; the nodes connect again at once.
    pub fn break_link(&mut self, a: u8, b: u8) {
        let of_link = |(to, input): &(usize, Input)| match input {
            Input::Packet { peer, .. } => pair(*to as u8, peer.get()) == pair(a, b),
            _ => false,
        };
        self.held_packets.retain(|p| !of_link(p));
        if self.links.remove(&pair(a, b)) {
            for (x, y) in [(a, b), (b, a)] {
                self.inbox
                    .push_back((x as usize, Input::LinkDown { peer: id(y), why: LinkError::BrokenPipe }));
            }
        }
    }

    pub fn cut_link(&mut self, a: u8, b: u8) {
        self.cut_links(&[(a, b)]);
    }

    /// All at the same moment.
    pub fn cut_links(&mut self, links: &[(u8, u8)]) {
        for (a, b) in links {
            self.cut.insert(pair(*a, *b));
            self.break_link(*a, *b);
        }
        self.settle();
    }

    /// The cable is good again; the nodes connect.
    pub fn mend(&mut self, a: u8, b: u8) {
        self.cut.remove(&pair(a, b));
        self.settle();
    }

    pub fn heal(&mut self) {
        self.cut.clear();
        self.settle();
        self.advance(Duration::from_secs(3));
    }

    pub fn linked(&self, a: u8, b: u8) -> bool {
        self.links.contains(&pair(a, b))
    }

    fn dial(&mut self) -> bool {
        for a in 0..self.nodes.len() as u8 {
            for b in a + 1..self.nodes.len() as u8 {
                let both = self.nodes[a as usize].dialing.contains(&id(b))
                    && (self.played || self.nodes[b as usize].dialing.contains(&id(a)));
                if both && !self.cut.contains(&(a, b)) && !self.linked(a, b) {
                    self.nodes[a as usize].dialing.remove(&id(b));
                    self.nodes[b as usize].dialing.remove(&id(a));
                    self.links.insert((a, b));
                    for (x, y, resolve_conflicts) in [(a, b, false), (b, a, true)] {
                        self.inbox.push_back((x as usize, Input::LinkUp { peer: id(y), resolve_conflicts }));
                    }
                    return true;
                }
            }
        }
        false
    }
}

// ----- running -----

impl Cluster {
    /// Until nothing is left to do without time passing.
    pub fn settle(&mut self) {
        for _ in 0..200_000 {
            if self.inbox.is_empty() && !self.dial() {
                return;
            }
            self.step();
        }
        panic!("the cluster does not settle");
    }

    /// One input.
    fn step(&mut self) {
        let Some((i, input)) = self.inbox.pop_front() else { return };
        match &input {
            Input::Packet { peer, .. } if !self.linked(i as u8, peer.get()) => return,
            Input::Packet { peer, packet, data, .. } if self.trace => {
                eprintln!("  {peer} -> {i}: {packet:?} +{}", data.len());
            }
            Input::LinkDown { peer, .. } => {
                self.links.remove(&pair(i as u8, peer.get()));
            }
            _ => {}
        }
        if self.played && i == 1 {
            return;
        }
        let now = self.now;
        self.nodes[i].core.handle(now, input);
        while let Some(o) = self.nodes[i].core.poll_output() {
            self.output(i, o);
        }
    }

    fn output(&mut self, i: usize, o: Output) {
        match o {
            Output::AdminDone(a, r) => {
                self.nodes[i].admin.insert(a.0, r);
            }
            Output::BlockDone(b, r) => {
                self.nodes[i].blocks.insert(b.0, r);
            }
            Output::Connect(n) => {
                self.nodes[i].dialing.insert(n);
            }
            Output::CloseLink(n) => {
                self.nodes[i].dialing.remove(&n);
                // What was sent before still arrives.
                self.inbox
                    .push_back((n.idx(), Input::LinkDown { peer: id(i as u8), why: LinkError::BrokenPipe }));
            }
            Output::Send { peer, stream, volume, mut packet, digest, data } => {
                if let Packet::ConnectionFeatures(f) = &mut packet
                    && self.drbd84
                {
                    f.protocol_max = 101;
                    f.features = Features::V84;
                    (f.sender_node_id, f.receiver_node_id) = (0, 0);
                }
                let (from, to) = (i as u8, peer.get());
                self.sent.push(Sent { from, to, packet: packet.clone(), data: data.clone() });
                let is = |c: &Option<Choice>| c.as_ref().is_some_and(|c| c(from, to, &packet));
                let (lost, held) = (is(&self.lose), is(&self.hold));
                let input = Input::Packet { peer: id(from), stream, volume, packet, digest, data };
                if !self.linked(from, to) || lost {
                } else if held {
                    self.held_packets.push((to as usize, input));
                } else {
                    self.inbox.push_back((to as usize, input));
                }
            }
            Output::DiskRead { id, vnr, sector, len } => {
                let at = sector as usize * 512;
                let data = Bytes::copy_from_slice(&self.nodes[i].disk_of(vnr).0[at..at + len as usize]);
                self.operation(Slow::Read, HeldIo { data, ..HeldIo::new(i, vnr, id) });
            }
            Output::DiskWrite { id, vnr, sector, data, .. } => {
                self.operation(
                    Slow::Write,
                    HeldIo { write: Some((sector, data)), ..HeldIo::new(i, vnr, id) },
                );
            }
            Output::DiskZero { id, vnr, sector, len, .. } => {
                let zeroes = Bytes::from(vec![0; len as usize]);
                self.operation(
                    Slow::Write,
                    HeldIo { write: Some((sector, zeroes)), ..HeldIo::new(i, vnr, id) },
                );
            }
            Output::DiskFlush { id, vnr } => self.operation(Slow::Flush, HeldIo::new(i, vnr, id)),
            Output::MetaWrite { id, vnr, pos, data, .. } => {
                self.operation(Slow::Meta, HeldIo { meta: Some((pos, data)), ..HeldIo::new(i, vnr, id) });
            }
            Output::Digest { id, alg, data } => {
                let digest = Bytes::from(palisade_core::auth::digest(alg, &data));
                self.operation(Slow::Digest, HeldIo { data: digest, ..HeldIo::new(i, V, id) });
            }
            Output::RunHandler { id, call } => {
                self.nodes[i].handlers.push(call.name);
                self.inbox.push_back((i, Input::HandlerDone { id, exit: Some(0) }));
            }
            Output::Measure(vnr) => {
                let found = Some(Measured { meta_bytes: self.nodes[i].bytes, data_sectors: None });
                self.inbox.push_back((i, Input::Measured { vnr, found }));
            }
            Output::DeviceSize { vnr: V, size } => self.nodes[i].size = size,
            Output::Log { level, scope, text } if self.trace => eprintln!("{i} {level:?} {scope}: {text}"),
            Output::Log { .. }
            | Output::DeviceSize { .. }
            | Output::SetCodec { .. }
            | Output::DropBacking(_)
            | Output::MetadataMoved { .. }
            | Output::Newer { .. }
            | Output::StoreVote { .. }
            | Output::Scrub { .. }
            | Output::Image { .. }
            | Output::FrontEnd { .. } => {}
            Output::States(state) => self.nodes[i].states.push(*state),
            Output::Event(event) => self.nodes[i].events.push(event),
            Output::RevokeReads(_) => panic!("nothing was granted"),
        }
    }

    fn operation(&mut self, kind: Slow, h: HeldIo) {
        if self.slow.contains(&(h.node, kind)) {
            self.held_io.push(h);
        } else {
            self.land(h);
        }
    }

    /// Time passes.
    pub fn advance(&mut self, d: Duration) {
        let end = self.now + d;
        loop {
            let next = self.nodes.iter().filter_map(|n| n.core.next_timeout()).min().filter(|t| *t <= end);
            let Some(t) = next else { break };
            self.now = self.now.max(t);
            self.tick();
        }
        self.now = end;
        self.tick();
    }

    fn tick(&mut self) {
        self.inbox.extend((0..self.nodes.len()).map(|i| (i, Input::Timer)));
        self.settle();
    }

    /// Up to a minute.
    pub fn wait(&mut self, what: &str, f: impl Fn(&Self) -> bool) {
        for _ in 0..1200 {
            if f(self) {
                return;
            }
            self.advance(Duration::from_millis(50));
        }
        for n in &self.nodes {
            eprintln!("{:#?}", n.core.state());
        }
        panic!("waited in vain for: {what}");
    }

    pub fn wait_connected(&mut self) {
        let others = self.nodes.len() - 1;
        self.wait("connected", |c| {
            c.nodes.iter().all(|n| n.core.state().connected_mask().iter().count() == others)
        });
    }
}

// ----- what is seen -----

impl Cluster {
    pub fn disk(&self, i: usize) -> DiskState {
        self.nodes[i].core.state().disk(V)
    }

    pub fn repl(&self, i: usize, p: u8) -> ReplState {
        self.nodes[i].core.state().repl(id(p), V)
    }

    pub fn connected(&self, i: usize, p: u8) -> bool {
        self.nodes[i].core.state().cstate(id(p)) == ConnState::Connected
    }

    /// First byte of a sector on the disk.
    pub fn byte(&self, i: usize, sector: u64) -> u8 {
        self.nodes[i].data[sector as usize * 512]
    }

    /// KiB out of sync towards a peer.
    pub fn oos(&self, i: usize, p: u8) -> u64 {
        let status = self.nodes[i].core.status();
        let c = status.connections.iter().find(|c| c.peer == id(p));
        c.map_or(0, |c| c.peer_devices[0].out_of_sync_kib)
    }

    pub fn all_up_to_date(&self) -> bool {
        (0..self.nodes.len()).all(|i| {
            self.disk(i) == DiskState::UpToDate
                && self.peers_of(i).all(|p| {
                    self.repl(i, p) == ReplState::Established
                        && self.nodes[i].core.state().pdsk(id(p), V) == DiskState::UpToDate
                })
        })
    }

    pub fn assert_equal(&self) {
        fn data(node: &Node) -> &[u8] {
            &node.data[..node.size as usize]
        }
        for n in &self.nodes[1..] {
            assert!(data(n) == data(&self.nodes[0]), "replicas differ");
        }
    }

    /// Everybody is UpToDate and equal; after a while nobody thinks otherwise.
    pub fn assert_heals(&mut self) {
        self.wait("everybody UpToDate", Self::all_up_to_date);
        self.advance(Duration::from_secs(1));
        self.assert_equal();
        self.wait("no bits left", |c| {
            c.all_up_to_date() && (0..c.nodes.len()).all(|i| c.peers_of(i).all(|p| c.oos(i, p) == 0))
        });
    }
}
