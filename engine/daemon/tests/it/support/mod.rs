//! Clusters of engines on this machine: one process per node, own loopback address, file as backing device.

// Each test takes what it needs of it.
#![allow(clippy::unwrap_used, clippy::panic, dead_code, unsafe_code)]

pub mod loop_device;
pub mod ports;
pub mod scrub;
pub mod views;

use palisade_control::{
    Client, Command, ConnectionStatus, Endpoint, MetaIndex, Options, Payload, Reply, ResourceStatus,
    RunningResource,
};
use palisade_metadata::image::create_md;
use palisade_metadata::{Geometry, Kind, Layout, Superblock, Version};
use std::fs::File;
use std::io::{Read, Seek, SeekFrom, Write};
use std::os::unix::net::UnixStream;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command as Process, Stdio};
use std::time::Duration;

/// Only a failure waits so long. A busy machine may need some of it.
pub const LIMIT: Duration = Duration::from_secs(60);
const CALL: Duration = Duration::from_secs(40);

/// Looks until `done` gives something.
#[track_caller]
pub fn until<T>(what: &str, done: impl FnMut() -> Option<T>) -> T {
    palisade_testing::Wait::every_ms(LIMIT, 10).until_some(what, done)
}

pub struct Node {
    pub id: u8,
    pub dir: PathBuf,
    pub disk: PathBuf,
    pub port: u16,
    /// Intentionally diskless.
    pub client: bool,
    quorum: &'static str,
    pub name: String,
    pub minor: u32,
    /// `/dev/drbdN` is made.
    device: bool,
    /// Who opens the device makes the node Primary.
    pub auto_promote: bool,
    /// How long who opens it waits, in tenths of a second.
    pub auto_promote_timeout: u16,
    /// Device options of the volume.
    pub options: Options,
    /// The kernel refuses io_uring to this node, as many distributions and containers do.
    pub no_uring: bool,
    /// The kernel has no seccomp.
    pub no_seccomp: bool,
    /// Additional variables of the engine.
    pub environment: Vec<(&'static str, &'static str)>,
    /// Another engine than the one under test.
    pub program: Option<PathBuf>,
    child: Option<Child>,
    control: Option<Client>,
}

pub struct Cluster {
    pub nodes: Vec<Node>,
    pub net: Options,
    /// Dropped last: a test that fails shows the logs in it.
    _dir: tempfile::TempDir,
}

/// What a test may vary.
pub struct Setup {
    pub nodes: u8,
    pub bytes: u64,
    /// Node ids without a disk.
    pub clients: &'static [u8],
    pub quorum: &'static str,
    pub name: String,
    pub minor: u32,
    /// Make `/dev/drbdN`: name and minor must be this test's alone.
    pub device: bool,
    pub net: Vec<(&'static str, &'static str)>,
}

impl Default for Setup {
    fn default() -> Self {
        let net =
            vec![("cram-hmac-alg", "sha256"), ("shared-secret", "sesame"), ("socket-check-timeout", "1")];
        Self {
            nodes: 2,
            bytes: 64 << 20,
            clients: &[],
            quorum: "off",
            name: "r0".into(),
            minor: MINOR,
            device: false,
            net,
        }
    }
}

/// The program under test. The tests of other crates have it built beside their own, unless `PALISADED` names one.
pub fn engine() -> PathBuf {
    match option_env!("CARGO_BIN_EXE_palisaded") {
        Some(own) => std::env::var_os("PALISADED").map_or_else(|| own.into(), PathBuf::from),
        None => palisade_testing::engine_beside(
            option_env!("CARGO_BIN_EXE_palisade")
                .or(option_env!("CARGO_BIN_EXE_palisade-tiebreaker"))
                .unwrap(),
        ),
    }
}

pub fn options(pairs: &[(&str, &str)]) -> Options {
    pairs.iter().copied().collect()
}

pub fn create_disk(path: &Path, bytes: u64) {
    let file = File::options().read(true).write(true).create(true).truncate(true).open(path).unwrap();
    file.set_len(bytes).unwrap();
    let layout = Layout::compute(Kind::Internal, bytes, None, Geometry::new(4)).unwrap();
    create_md(&file, &layout, &Superblock::fresh(Version::V09, &layout)).unwrap();
}

impl Cluster {
    /// Nodes with disks, connected to each other, Secondary.
    pub fn start(setup: &Setup) -> Self {
        let cluster = Self::prepare(setup);
        let mut cluster = cluster;
        for n in 0..cluster.nodes.len() {
            cluster.up(n);
        }
        cluster
    }

    /// Disks with metadata, no process yet.
    pub fn prepare(setup: &Setup) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let port = ports::claim();
        let nodes = (0..setup.nodes)
            .map(|id| {
                let home = dir.path().join(format!("n{id}"));
                std::fs::create_dir(&home).unwrap();
                let disk = home.join("disk");
                create_disk(&disk, setup.bytes);
                let client = setup.clients.contains(&id);
                Node {
                    id,
                    dir: home,
                    disk,
                    port,
                    client,
                    quorum: setup.quorum,
                    name: setup.name.clone(),
                    minor: setup.minor,
                    device: setup.device,
                    auto_promote: false,
                    auto_promote_timeout: 20,
                    options: Options::new(),
                    no_uring: false,
                    no_seccomp: false,
                    environment: Vec::new(),
                    program: None,
                    child: None,
                    control: None,
                }
            })
            .collect();
        Self { _dir: dir, nodes, net: options(&setup.net) }
    }

    pub fn up_alone(&mut self, n: usize) {
        let count = self.nodes.len();
        let net = self.net.clone();
        let clients: Vec<bool> = self.nodes.iter().map(|n| n.client).collect();
        let node = &mut self.nodes[n];
        node.spawn();
        node.configure();
        for peer in (0..count).filter(|p| *p != n) {
            node.peer(peer as u8, net.clone());
            // No resync holds itself back for the writers of a test.
            let mut given = vec![("c-min-rate", "0")];
            given.extend(clients[peer].then_some(("bitmap", "no")));
            node.ok(Command::PeerDeviceOptions {
                peer_node_id: peer as u8,
                volume: 0,
                options: options(&given),
                set_defaults: false,
            });
        }
        if !node.client {
            node.attach();
        }
    }

    /// Starts an engine with everything, connections included.
    pub fn up(&mut self, n: usize) {
        self.up_alone(n);
        for peer in (0..self.nodes.len()).filter(|p| *p != n) {
            self.nodes[n].connect(peer as u8);
        }
    }

    /// Waits until all nodes are connected to each other.
    pub fn connected(&mut self) {
        for n in 0..self.nodes.len() {
            for p in (0..self.nodes.len()).filter(|p| *p != n) {
                until(&format!("{n} connected to {p}"), || {
                    let c = self.nodes[n].connection(p);
                    (c.connection_state.as_str() == "Connected").then_some(())
                });
            }
        }
    }

    /// Waits until all disks are UpToDate.
    pub fn in_sync(&mut self) {
        for n in (0..self.nodes.len()).filter(|n| !self.nodes[*n].client).collect::<Vec<_>>() {
            until(&format!("disk of {n} UpToDate"), || {
                let s = self.nodes[n].status();
                (s.devices[0].disk_state.as_str() == "UpToDate").then_some(())
            });
        }
    }

    /// A cluster whose disks are all UpToDate without a resync; node 0 is Primary.
    pub fn ready(setup: &Setup) -> Self {
        let mut cluster = Self::prepare(setup);
        cluster.start_prepared();
        cluster
    }

    /// Takes a cluster from [`Self::prepare`] to [`Self::ready`].
    pub fn start_prepared(&mut self) {
        (0..self.nodes.len()).for_each(|n| self.up(n));
        self.skip_initial_sync();
        self.nodes[0].ok(Command::Primary { force: false });
    }

    /// The disks, which are empty, become UpToDate without a resync.
    pub fn skip_initial_sync(&mut self) {
        self.connected();
        let minor = self.nodes[0].minor;
        self.nodes[0].ok(Command::NewCurrentUuid { minor, clear_bitmap: true, force_resync: false });
        self.in_sync();
    }

    /// The data areas of all nodes.
    pub fn images_equal(&self) -> bool {
        let disks: Vec<&PathBuf> = self.nodes.iter().filter(|n| !n.client).map(|n| &n.disk).collect();
        let data = |disk: &Path| File::open(disk).unwrap().seek(SeekFrom::End(-(1 << 20))).unwrap();
        disks.windows(2).all(|pair| {
            data(pair[0]) == data(pair[1])
                && Process::new("cmp")
                    .arg(format!("-sn{}", data(pair[0])))
                    .args(pair)
                    .status()
                    .unwrap()
                    .success()
        })
    }

    /// The end of a test: when nobody has the Primary's device open, all nodes stop and hold the same.
    pub fn end_equal(&mut self, primary: usize) {
        until("openers gone", || (self.nodes[primary].status().devices[0].open == Some(false)).then_some(()));
        self.down_equal();
    }

    /// Stops all nodes, which then hold the same. It is enough where a test used device nodes only.
    pub fn down_equal(&mut self) {
        for node in &mut self.nodes {
            // A container that starts meanwhile copies the mounts of this machine, and holds them for a moment.
            until("nobody uses the device", || {
                matches!(node.call(Command::Secondary { force: false }), Reply::Ok { .. }).then_some(())
            });
            node.down();
        }
        assert!(self.images_equal());
    }
}

/// The number does not matter where no device node is made.
pub const MINOR: u32 = 900;

impl Node {
    fn ip(id: u8) -> String {
        format!("127.0.0.{}", 11 + id)
    }

    fn endpoint(&self, id: u8) -> Endpoint {
        format!("ipv4:{}:{}", Self::ip(id), self.port).parse().unwrap()
    }

    pub fn address(&self) -> String {
        format!("{}:{}", Self::ip(self.id), self.port)
    }

    pub fn process(&self, options: &[&str]) -> Process {
        let mut process = Process::new(self.program.clone().unwrap_or_else(engine));
        process.args(options).arg(&self.name).env("PALISADE_RUNTIME_DIR", &self.dir);
        process.env("PALISADE_STATE_DIR", &self.dir);
        process.env("PALISADE_CONFIG", self.dir.join("palisade.toml"));
        process.env("PALISADE_TLS_CONFIG", self.dir.join("tlshd.conf"));
        if !self.device {
            process.env("PALISADE_DEVICE", "none");
        }
        process.envs(self.environment.iter().copied()).stdin(Stdio::null());
        if self.no_uring {
            // SAFETY: the hook only makes system calls.
            unsafe { process.pre_exec(|| forbid(libc::SYS_io_uring_setup, libc::EPERM)) };
        }
        if self.no_seccomp {
            // SAFETY: the hook only makes system calls.
            unsafe { process.pre_exec(|| forbid(libc::SYS_seccomp, libc::ENOSYS)) };
        }
        process
    }

    /// This node makes no `/dev/drbdN`: another one of the test does.
    pub fn no_device(&mut self) {
        self.device = false;
    }

    pub fn spawn(&mut self) {
        self.spawn_with(&[]);
    }

    /// Starts an engine that goes on where a killed one ended.
    pub fn spawn_resuming(&mut self) {
        self.spawn_with(&["--resume"]);
    }

    fn spawn_with(&mut self, options: &[&str]) {
        let log = File::options().create(true).append(true).open(self.dir.join("log")).unwrap();
        let child = self.process(options).stderr(log).spawn().unwrap();
        self.child = Some(child);
        self.reach();
    }

    /// Connects to the control socket.
    pub fn reach(&mut self) {
        let (name, path) = (self.name.clone(), self.dir.join(format!("{}.sock", self.name)));
        let client = until("control socket", || Client::connect_path(&name, &path, LIMIT).ok());
        self.control = Some(client);
    }

    pub fn log(&self) -> String {
        std::fs::read_to_string(self.dir.join("log")).unwrap_or_default()
    }

    pub fn configure(&mut self) {
        let node_id = self.id;
        self.ok(Command::NewResource {
            name: self.name.clone(),
            node_id,
            options: options(&[
                ("quorum", self.quorum),
                ("on-no-quorum", "io-error"),
                ("auto-promote", if self.auto_promote { "yes" } else { "no" }),
                ("auto-promote-timeout", &self.auto_promote_timeout.to_string()),
            ]),
        });
        let mut device = self.options.clone();
        if self.client {
            device.set("diskless", "yes");
        }
        self.ok(Command::NewMinor { minor: self.minor, volume: 0, options: device });
    }

    pub fn peer(&mut self, peer: u8, net: Options) {
        self.ok(Command::NewPeer { peer_node_id: peer, name: format!("n{peer}"), options: net });
        let (local, remote) = (self.endpoint(self.id), self.endpoint(peer));
        self.ok(Command::NewPath { peer_node_id: peer, local, remote });
    }

    pub fn attach(&mut self) {
        let command = self.attach_command();
        self.ok(command);
    }

    pub fn attach_command(&self) -> Command {
        let disk = self.disk.to_str().unwrap().to_owned();
        Command::Attach {
            minor: self.minor,
            backing_device: disk.clone(),
            meta_device: disk,
            meta_index: MetaIndex::Internal,
            options: Options::new(),
        }
    }

    /// Applies the activity log, as `drbdadm up` does before it attaches.
    pub fn apply_al(&self) {
        use palisade_metadata::image;
        let file = File::options().read(true).write(true).open(&self.disk).unwrap();
        image::apply_al(&file, Kind::Internal, None).unwrap();
    }

    /// What the metadata on the disk says.
    pub fn superblock(&self) -> Superblock {
        let file = File::open(&self.disk).unwrap();
        palisade_metadata::image::read_superblock(&file, Kind::Internal, None).unwrap().0
    }

    /// An empty disk with new metadata takes the place of the old one.
    pub fn replace_disk(&self) {
        create_disk(&self.disk, self.disk.metadata().unwrap().len());
    }

    /// The backing file becomes larger.
    pub fn grow(&self, bytes: u64) {
        File::options().write(true).open(&self.disk).unwrap().set_len(bytes).unwrap();
    }

    /// Uses all there is room for.
    pub fn resize_command(&self) -> Command {
        Command::Resize {
            minor: self.minor,
            size_sectors: None,
            assume_peer_has_space: false,
            assume_clean: false,
            al_stripes: None,
            al_stripe_size_kib: None,
        }
    }

    /// KiB of the volume.
    pub fn size_kib(&mut self) -> u64 {
        self.status().devices[0].statistics.unwrap().size
    }

    pub fn connect(&mut self, peer: u8) {
        self.ok(Command::Connect { peer_node_id: peer, discard_my_data: false, tentative: false });
    }

    pub fn call(&mut self, command: Command) -> Reply {
        let log = self.dir.join("log");
        let client = self.control.as_mut().expect("a running engine");
        client.call(command, CALL).unwrap_or_else(|e| {
            panic!("{e}\n{}", std::fs::read_to_string(log).unwrap_or_default());
        })
    }

    pub fn ok(&mut self, command: Command) {
        let what = format!("{command:?}");
        let reply = self.call(command);
        assert!(matches!(reply, Reply::Ok { .. }), "node {}: {what}: {reply:?}\n{}", self.id, self.log());
    }

    pub fn refused(&mut self, command: Command) -> palisade_control::Refusal {
        match self.call(command) {
            Reply::Refused(r) => r,
            other => panic!("not refused: {other:?}"),
        }
    }

    pub fn status(&mut self) -> ResourceStatus {
        self.control.as_mut().expect("a running engine").status(LIMIT).unwrap().expect("a resource")
    }

    pub fn running(&mut self) -> RunningResource {
        match self.call(Command::Show) {
            Reply::Ok { payload: Payload::Running(running), .. } => running,
            other => panic!("{other:?}"),
        }
    }

    pub fn connection(&mut self, peer: usize) -> ConnectionStatus {
        self.status().connection(peer as i32).expect("a connection").clone()
    }

    pub fn pid(&self) -> u32 {
        self.child.as_ref().expect("a running engine").id()
    }

    /// Sets what handlers run, by name.
    pub fn handlers(&mut self, handlers: &[(&str, String)]) {
        let named = |(name, text): &(&str, String)| ((*name).to_owned(), text.clone());
        self.ok(Command::Handlers {
            handlers: handlers.iter().map(named).collect(),
            config_file: "/etc/drbd.conf".to_owned(),
            node_names: [(0, "n0".to_owned()), (1, "n1".to_owned())].into(),
        });
    }

    /// Takes effect when the engine starts.
    pub fn set_roster(&self, roster: bool) {
        std::fs::write(self.dir.join("palisade.toml"), format!("roster = {roster}")).unwrap();
    }

    pub fn await_guarantee(&mut self) {
        until("the guarantee", || self.status().is_guaranteed().then_some(()));
    }

    pub fn promote_when_possible(&mut self) {
        until("the promotion", || {
            matches!(self.call(Command::Primary { force: false }), Reply::Ok { .. }).then_some(())
        });
    }

    pub fn kill(&mut self) {
        if let Some(mut child) = self.child.take() {
            child.kill().unwrap();
            child.wait().unwrap();
        }
        self.control = None;
    }

    pub fn down(&mut self) {
        self.ok(Command::Down);
        self.await_exit();
    }

    /// Waits until the engine has exited, which it must do successfully.
    pub fn await_exit(&mut self) {
        let status = until("the engine to exit", || self.child.as_mut().unwrap().try_wait().unwrap());
        self.child = None;
        assert!(status.success(), "{status}\n{}", self.log());
        self.control = None;
    }

    pub fn is_running(&mut self) -> bool {
        self.child.as_mut().is_some_and(|c| c.try_wait().unwrap().is_none())
    }

    pub fn nbd(&self) -> Nbd {
        let path = self.nbd_path();
        until("NBD client", || Nbd::open(&path).ok())
    }

    pub fn nbd_path(&self) -> PathBuf {
        self.dir.join(format!("{}.0.nbd", self.name))
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        if std::thread::panicking() {
            eprintln!("--- node {}\n{}", self.id, self.log());
        }
        if let Some(mut child) = self.child.take() {
            let _ = child.kill();
            let _ = child.wait();
        }
        if self.device {
            release_device(self.minor);
        }
    }
}

/// The least of an NBD client.
pub struct Nbd {
    stream: UnixStream,
}

const WRITE: u16 = 1;
const READ: u16 = 0;
const FLUSH: u16 = 3;

impl Nbd {
    pub fn open(path: &Path) -> std::io::Result<Self> {
        let mut stream = UnixStream::connect(path)?;
        stream.set_read_timeout(Some(LIMIT))?;
        let mut greeting = [0; 18];
        stream.read_exact(&mut greeting)?;
        stream.write_all(&3_u32.to_be_bytes())?;
        // NBD_OPT_EXPORT_NAME with the empty name.
        stream.write_all(b"IHAVEOPT\0\0\0\x01\0\0\0\0")?;
        let mut answer = [0; 10];
        stream.read_exact(&mut answer)?;
        Ok(Self { stream })
    }

    pub fn request(&mut self, kind: u16, offset: u64, len: u32, data: &[u8]) -> std::io::Result<()> {
        self.begin(kind, offset, len, data)?;
        self.end()
    }

    /// Sends a write, and does not wait for the answer.
    pub fn begin_write(&mut self, offset: u64, data: &[u8]) -> std::io::Result<()> {
        self.begin(WRITE, offset, data.len() as u32, data)
    }

    fn begin(&mut self, kind: u16, offset: u64, len: u32, data: &[u8]) -> std::io::Result<()> {
        let mut head = Vec::new();
        head.extend(0x2560_9513_u32.to_be_bytes());
        head.extend(0_u16.to_be_bytes());
        head.extend(kind.to_be_bytes());
        head.extend(7_u64.to_be_bytes());
        head.extend(offset.to_be_bytes());
        head.extend(len.to_be_bytes());
        head.extend(data);
        self.stream.write_all(&head)
    }

    /// Waits for the answer to any request.
    pub fn end(&mut self) -> std::io::Result<()> {
        let mut reply = [0; 16];
        self.stream.read_exact(&mut reply)?;
        match u32::from_be_bytes(reply[4..8].try_into().unwrap()) {
            0 => Ok(()),
            errno => Err(std::io::Error::from_raw_os_error(errno as i32)),
        }
    }

    pub fn write(&mut self, offset: u64, data: &[u8]) -> std::io::Result<()> {
        self.request(WRITE, offset, data.len() as u32, data)
    }

    pub fn flush(&mut self) -> std::io::Result<()> {
        self.request(FLUSH, 0, 0, &[])
    }

    pub fn read(&mut self, offset: u64, len: u32) -> std::io::Result<Vec<u8>> {
        self.request(READ, offset, len, &[])?;
        let mut data = vec![0; len as usize];
        self.stream.read_exact(&mut data)?;
        Ok(data)
    }
}

/// Lets a system call fail from here on.
#[allow(unsafe_code)]
fn forbid(call: libc::c_long, errno: libc::c_int) -> std::io::Result<()> {
    let op = |code: u32, jt, jf, k| libc::sock_filter { code: code as u16, jt, jf, k };
    let mut filter = [
        // The number of the system call is the first word.
        op(libc::BPF_LD | libc::BPF_W | libc::BPF_ABS, 0, 0, 0),
        op(libc::BPF_JMP | libc::BPF_JEQ | libc::BPF_K, 0, 1, call as u32),
        op(libc::BPF_RET | libc::BPF_K, 0, 0, libc::SECCOMP_RET_ERRNO | errno as u32),
        op(libc::BPF_RET | libc::BPF_K, 0, 0, libc::SECCOMP_RET_ALLOW),
    ];
    let program = libc::sock_fprog { len: filter.len() as u16, filter: filter.as_mut_ptr() };
    // SAFETY: the program is valid for the call; the other arguments are numbers.
    let done = unsafe {
        libc::prctl(libc::PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0) == 0
            && libc::prctl(libc::PR_SET_SECCOMP, libc::SECCOMP_MODE_FILTER, &raw const program) == 0
    };
    if done { Ok(()) } else { Err(std::io::Error::last_os_error()) }
}

/// Removes what a failed test left.
pub struct Leftovers {
    pub minor: u32,
    pub mount: PathBuf,
    pub paths: Vec<PathBuf>,
}

impl Drop for Leftovers {
    fn drop(&mut self) {
        let _ = Process::new("umount").arg("-l").arg(&self.mount).stderr(Stdio::null()).status();
        release_device(self.minor);
        for path in &self.paths {
            let _ = std::fs::remove_file(path).or_else(|_| std::fs::remove_dir(path));
        }
    }
}

/// Removes the device node that a killed engine left, and the loop devices that carry it.
fn release_device(minor: u32) {
    // losetup would wait for as long as the guard does.
    let _ =
        Process::new("pkill").args(["-f", &format!("guard-device /dev/[.]palisade-drbd{minor}[.]")]).status();
    let devices = [carriers(minor), view_carriers(minor)].concat();
    for device in devices.iter().filter(|d| d.to_string_lossy().starts_with("/dev/loop")) {
        let _ = Process::new("losetup").arg("-d").arg(device).stderr(Stdio::null()).status();
    }
    let _ = std::fs::remove_file(format!("/dev/drbd{minor}"));
    let _ = std::fs::remove_dir_all(format!("/dev/drbd/views/{minor}"));
}

/// Loop and NBD devices of a minor, as far as they still serve something.
pub fn carriers(minor: u32) -> Vec<PathBuf> {
    tagged(&format!("palisade-drbd{minor}."))
}

/// The same for its views.
pub fn view_carriers(minor: u32) -> Vec<PathBuf> {
    tagged(&format!("palisade-view{minor}."))
}

fn tagged(name: &str) -> Vec<PathBuf> {
    let serves = |dir: &Path| {
        let read = |file| std::fs::read_to_string(dir.join(file)).unwrap_or_default();
        read("loop/backing_file").contains(name)
            || (dir.join("pid").exists() && read("backend").starts_with(name))
    };
    let devices = std::fs::read_dir("/sys/block").unwrap().map(|e| e.unwrap());
    devices.filter(|e| serves(&e.path())).map(|e| Path::new("/dev").join(e.file_name())).collect()
}

/// Offset, length and state of each run that `nbdinfo --map` shows.
pub fn map(node: &Node, context: &str) -> Vec<[u64; 3]> {
    map_of(&node.nbd_path(), context)
}

pub fn nbd_uri(socket: &Path) -> String {
    format!("nbd+unix:///?socket={}", socket.display())
}

/// As [`map`], for any socket.
pub fn map_of(socket: &Path, context: &str) -> Vec<[u64; 3]> {
    let uri = nbd_uri(socket);
    let map = format!("--map={context}");
    let out = Process::new("nbdinfo").args([map.as_str(), uri.as_str()]).output().unwrap();
    assert!(out.status.success(), "{out:?}");
    let text = String::from_utf8(out.stdout).unwrap();
    let run = |line: &str| {
        let mut words = line.split_whitespace().map(|w| w.parse().unwrap_or(u64::MAX));
        std::array::from_fn(|_| words.next().unwrap_or(u64::MAX))
    };
    text.lines().map(run).collect()
}
