//! Views of a node's only volume, and a seeded workload whose result is known.

use super::{Cluster, Nbd, Node, Setup, until};
use palisade_control::{Command, NewView, Payload, Reply, ViewList, ViewVolume};

pub const MIB: u64 = 1 << 20;
const TRIM: u16 = 4;
const WRITE_ZEROES: u16 = 6;

/// Small enough to be read many times.
pub fn setup() -> Setup {
    Setup { bytes: 16 * MIB, ..Setup::default() }
}

pub fn request(name: &str) -> NewView {
    NewView {
        name: name.into(),
        directory: None,
        max_size: 1 << 30,
        device: true,
        checkpoint: None,
        since: None,
    }
}

impl Node {
    pub fn create_view(&mut self, request: NewView) -> ViewVolume {
        match self.call(Command::CreateView(request)) {
            Reply::Ok { payload: Payload::View(mut view), .. } => view.volumes.remove(0),
            other => panic!("{other:?}"),
        }
    }

    /// Retries while the device is open: LVM and udev scan every block device, also for other tests.
    pub fn delete_view(&mut self, name: &str) {
        let delete = || match self.call(Command::DeleteView { name: name.into(), force: false }) {
            Reply::Ok { .. } => Some(()),
            Reply::Refused(refusal) if refusal.info.join(" ").contains("is in use") => None,
            other => panic!("{other:?}"),
        };
        super::until("the view to be deleted", delete);
    }

    pub fn views(&mut self) -> ViewList {
        match self.call(Command::ListViews) {
            Reply::Ok { payload: Payload::Views(list), .. } => list,
            other => panic!("{other:?}"),
        }
    }

    /// Detaches the disk, attaches it as `drbdadm` does, and waits for the resync.
    pub fn reattach(&mut self) {
        self.ok(Command::Detach { minor: self.minor, force: false, diskless: false });
        self.apply_al();
        self.attach();
        self.await_disk("UpToDate");
    }

    pub fn await_disk(&mut self, state: &str) {
        until(state, || (self.status().devices[0].disk_state.as_str() == state).then_some(()));
    }
}

impl Cluster {
    /// Waits until a node is connected to a peer, and has all of its data.
    pub fn await_equal(&mut self, n: usize, peer: usize) {
        until("the resync", || {
            let is_equal = |node: &mut Node, peer| {
                let pd = node.connection(peer).peer_devices.remove(0);
                let states = (pd.replication_state.as_str(), pd.peer_disk_state.as_str());
                states == ("Established", "UpToDate") && pd.out_of_sync == 0
            };
            (is_equal(&mut self.nodes[peer], n) && is_equal(&mut self.nodes[n], peer)).then_some(())
        });
    }

    /// Connects a node that was disconnected, and waits for the resync.
    pub fn reconnect(&mut self, n: usize, peer: usize) {
        self.nodes[n].connect(peer as u8);
        self.await_equal(n, peer);
    }

    /// Grows both disks of a pair, and the volume with them.
    pub fn grow(&mut self, bytes: u64) {
        let before = self.nodes[1].size_kib();
        self.nodes.iter().for_each(|node| node.grow(bytes));
        let resize = self.nodes[0].resize_command();
        self.nodes[0].ok(resize);
        until("the new size", || (self.nodes[1].size_kib() > before).then_some(()));
        self.await_equal(1, 0);
    }

    /// Demotes one node once its NBD clients are gone, and promotes another.
    pub fn switch_over(&mut self, from: usize, to: usize) {
        let demoted = |reply| matches!(reply, Reply::Ok { .. }).then_some(());
        until("the demotion", || demoted(self.nodes[from].call(Command::Secondary { force: false })));
        self.nodes[to].promote_when_possible();
    }
}

/// All of a view, over a new connection.
pub fn content(view: &ViewVolume) -> std::io::Result<Vec<u8>> {
    Nbd::open(&view.socket)?.read(0, view.size as u32)
}

/// Changes a volume at random, and knows what it contains.
pub struct Workload {
    state: u64,
    pub content: Vec<u8>,
}

impl Workload {
    /// For a volume that is all zeroes.
    pub fn new(seed: u64, node: &mut Node) -> Self {
        Self { state: seed, content: vec![0; node.size_kib() as usize * 1024] }
    }

    /// Writes, zeroes and discards `count` unaligned ranges. The last one is the end of the volume.
    pub fn run(&mut self, primary: &Node, count: usize) {
        let (mut nbd, sectors) = (primary.nbd(), self.content.len() as u64 / 512);
        for left in (0..count).rev() {
            let longest = if self.below(16) == 0 { 3000 } else { 80 };
            let len = 1 + self.below(longest);
            let start = if left == 0 { sectors - len } else { self.below(sectors - len) };
            let (offset, len) = (start * 512, len as usize * 512);
            let data = match self.below(6) {
                0 => nbd.request(WRITE_ZEROES, offset, len as u32, &[]).map(|()| vec![0; len]),
                // A discard may leave the edges as they are.
                1 => nbd.request(TRIM, offset, len as u32, &[]).and_then(|()| nbd.read(offset, len as u32)),
                _ => {
                    let data = self.below(u64::MAX).to_le_bytes().repeat(len / 8);
                    nbd.write(offset, &data).map(|()| data)
                }
            };
            self.content[offset as usize..][..len].copy_from_slice(&data.unwrap());
        }
    }

    fn below(&mut self, bound: u64) -> u64 {
        self.state =
            self.state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        (self.state >> 16) % bound
    }
}
