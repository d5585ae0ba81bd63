//! Who reads the state: what followers are told and when, and what others than root may do.

use crate::support::{self, Cluster, LIMIT, Node, Setup};
use palisade_control::{Client, Command, Event, EventStream, HelperPhase, Payload, Reply, code};
use std::os::unix::fs::PermissionsExt;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

fn socket(node: &Node) -> PathBuf {
    node.dir.join("r0.sock")
}

fn follow(node: &Node) -> EventStream {
    let mut events = Client::connect_path("r0", &socket(node), LIMIT).unwrap().subscribe(LIMIT).unwrap();
    events.next_batch(Some(LIMIT)).unwrap();
    events
}

#[test]
fn that_io_is_frozen_comes_before_what_is_done_about_it() {
    let mut setup = Setup::default();
    setup.net.push(("fencing", "resource-and-stonith"));
    let mut cluster = Cluster::ready(&setup);
    cluster.nodes[0].handlers(&[("fence-peer", "exit 7".to_owned())]);
    let mut events = follow(&cluster.nodes[0]);
    cluster.nodes[1].ok(Command::Disconnect { peer_node_id: 0, force: true });
    let mut frozen = false;
    loop {
        for event in events.next_batch(Some(LIMIT)).unwrap().events {
            match event {
                Event::Resource { value, .. } => frozen |= value.suspended_fencing,
                Event::PeerDevice { value, .. } if value.replication_state.as_str() == "Off" => {
                    assert!(frozen);
                }
                Event::Helper { phase: HelperPhase::Call, helper, .. } if helper == "fence-peer" => {
                    assert!(frozen, "the handler was called first");
                    return;
                }
                _ => {}
            }
        }
    }
}

#[test]
fn followers_hear_how_far_a_resync_is() {
    let mut cluster = Cluster::start(&Setup::default());
    cluster.connected();
    let rate = [("c-max-rate", "4096")].into_iter().collect();
    for (node, peer) in [(0, 1), (1, 0)] {
        let options = Command::PeerDeviceOptions {
            peer_node_id: peer,
            volume: 0,
            options: Clone::clone(&rate),
            set_defaults: false,
        };
        cluster.nodes[node].ok(options);
    }
    let mut events = follow(&cluster.nodes[0]);
    cluster.nodes[0].ok(Command::Primary { force: true });
    let (begun, mut left) = (Instant::now(), Vec::new());
    while left.len() < 3 {
        assert!(begun.elapsed() < LIMIT, "told was {left:?}");
        let Ok(batch) = events.next_batch(Some(Duration::from_secs(5))) else { continue };
        let syncing = |event: &Event| match event {
            Event::PeerDevice { value, .. } if value.sync.is_some() => Some(value.out_of_sync),
            _ => None,
        };
        left.extend(batch.events.iter().filter_map(syncing));
        left.dedup();
    }
    assert!(left.is_sorted_by(|a, b| a > b), "{left:?}");
}

/// As with the kernel's DRBD: monitors take what they see for the traffic of this connection.
#[test]
fn counters_begin_anew_with_a_connection() {
    let mut cluster = Cluster::ready(&Setup::default());
    let mut nbd = cluster.nodes[0].nbd();
    nbd.write(0, &vec![1; 1 << 20]).unwrap();
    let counters = |cluster: &mut Cluster| {
        [(0, 1), (1, 0)].map(|(node, peer)| {
            let volume = cluster.nodes[node].connection(peer).peer_devices.remove(0);
            volume.sent + volume.received
        })
    };
    let before = counters(&mut cluster);
    assert!(before.iter().all(|kib| *kib >= 1024), "{before:?}");
    drop(nbd);
    support::until("no client", || (cluster.nodes[0].status().devices[0].open == Some(false)).then_some(()));
    cluster.nodes[0].ok(Command::Secondary { force: false });
    cluster.nodes[1].ok(Command::Disconnect { peer_node_id: 0, force: false });
    cluster.nodes[1].connect(0);
    cluster.connected();
    cluster.in_sync();
    assert_eq!(counters(&mut cluster), [0, 0]);
}

#[test]
#[ignore = "the child process of others_than_root_read_the_state_and_change_nothing"]
fn guest() {
    let path = std::env::var_os("PALISADE_TEST_SOCKET").unwrap();
    let client = || Client::connect_path("r0", Path::new(&path), LIMIT).unwrap();
    assert!(client().status(LIMIT).unwrap().is_some());
    client().subscribe(LIMIT).unwrap();
    let Reply::Ok { payload: Payload::Running(running), .. } = client().call(Command::Show, LIMIT).unwrap()
    else {
        panic!("no configuration")
    };
    assert!(!open_text(&running).contains("sesame"));
    assert!(running.handlers.is_empty());
    floods(&path);
    for command in
        [Command::Primary { force: true }, Command::Down, Command::SuspendIo { minor: support::MINOR }]
    {
        match client().call(command, LIMIT).unwrap() {
            Reply::Refused(refused) => assert_eq!(refused.code, code::PERM),
            other => panic!("{other:?}"),
        }
    }
}

/// Who sends what is no question is cut off, long before a message could be complete.
fn floods(path: &std::ffi::OsStr) {
    use std::io::Write;
    let mut socket = std::os::unix::net::UnixStream::connect(path).unwrap();
    socket.set_write_timeout(Some(LIMIT)).unwrap();
    socket.write_all(&(4_u32 << 20).to_be_bytes()).unwrap();
    let chunk = [b' '; 64 << 10];
    assert!((0..32).any(|_| socket.write_all(&chunk).is_err()));
}

/// With the values that `Debug` hides.
fn open_text(running: &palisade_control::RunningResource) -> String {
    running
        .connections
        .iter()
        .flat_map(|c| c.options.iter())
        .map(|(name, value)| format!("{name}={value} "))
        .collect()
}

#[test]
fn others_than_root_read_the_state_and_change_nothing() {
    const NOBODY: u32 = 65_534;
    let mut cluster = Cluster::start(&Setup::default());
    let node = &mut cluster.nodes[0];
    node.handlers(&[("fence-peer", "true".to_owned())]);
    let program = node.dir.join("guest");
    std::fs::copy(std::env::current_exe().unwrap(), &program).unwrap();
    for folder in node.dir.ancestors().take_while(|folder| *folder != std::env::temp_dir()) {
        std::fs::set_permissions(folder, std::fs::Permissions::from_mode(0o755)).unwrap();
    }
    let mut guest = std::process::Command::new(&program);
    guest
        .args(["--exact", "readers::guest", "--ignored"])
        .env("PALISADE_TEST_SOCKET", socket(node))
        .current_dir("/");
    let output = guest.uid(NOBODY).gid(NOBODY).output().unwrap();
    let report = String::from_utf8_lossy(&output.stdout);
    assert!(output.status.success() && report.contains("1 passed"), "{report}");
    assert_eq!(node.status().role.as_str(), "Secondary");
    // Nobody else may use the data, or keep another engine away.
    for (name, mode) in [("r0.sock", 0o666), ("r0.lock", 0o600)] {
        let found = std::fs::metadata(node.dir.join(name)).unwrap().permissions().mode();
        assert_eq!(found & 0o777, mode, "{name}");
    }
}
