//! The number and the text of a refusal, by situation (`spec/cli.md` §16). Those of a resize are in `resize.rs` and in
//! the core's tests; `docs/deviations.md` lists the numbers that an engine in user space never meets.

use crate::support::{Cluster, MINOR, Setup, options, until};
use palisade_control::{Command, MetaIndex, Options, Refusal, code};
use std::path::Path;

fn attach(disk: &Path, meta: &Path, meta_index: MetaIndex) -> Command {
    let text = |p: &Path| p.display().to_string();
    let (backing_device, meta_device) = (text(disk), text(meta));
    Command::Attach { minor: MINOR, backing_device, meta_device, meta_index, options: Options::new() }
}

/// Every row is refused with its number and the text of that number.
fn check(cluster: &mut Cluster, rows: Vec<(i32, usize, &str, Command)>) {
    let mut wrong = Vec::new();
    for (want, node, situation, command) in rows {
        let got = cluster.nodes[node].refused(command);
        if got.code != want || got.text != Refusal::new(want).text {
            wrong.push(format!("{situation}: want {want}, got {} {}", got.code, got.text));
        }
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}

#[test]
fn on_connected_nodes() {
    let mut c = Cluster::ready(&Setup::default());
    let nbd = c.nodes[0].nbd();
    until("the client counts", || (c.nodes[0].status().devices[0].open == Some(true)).then_some(()));
    let disk = c.nodes[0].disk.clone();
    let net = |pairs: &[(&str, &str)]| Command::NetOptions {
        peer_node_id: 1,
        options: options(pairs),
        set_defaults: false,
    };
    let peer = |peer_node_id| Command::NewPeer { peer_node_id, name: "x".into(), options: Options::new() };
    let minor = |minor, volume| Command::NewMinor { minor, volume, options: Options::new() };
    let pause = Command::PauseSync { peer_node_id: 1, volume: 0 };
    let running = c.nodes[0].running();
    let path = running.connections[0].paths[0].clone();
    let rows = vec![
        (code::TWO_PRIMARIES, 1, "a second Primary", Command::Primary { force: false }),
        (code::DEVICE_IN_USE, 0, "demoted while open", Command::Secondary { force: false }),
        (code::DISK_CONFIGURED, 0, "attached twice", attach(&disk, &disk, MetaIndex::Internal)),
        (
            code::NET_CONFIGURED,
            0,
            "connected twice",
            Command::Connect { peer_node_id: 1, discard_my_data: false, tentative: false },
        ),
        (code::MINOR_INVALID, 0, "no such minor", Command::Outdate { minor: 7 }),
        (code::PAUSE_IS_CLEAR, 0, "nothing is paused", Command::ResumeSync { peer_node_id: 1, volume: 0 }),
        (
            code::NOT_PROTO_C,
            0,
            "two Primaries with A",
            net(&[("protocol", "A"), ("allow-two-primaries", "yes")]),
        ),
        (
            code::STONITH_AND_PROT_A,
            0,
            "stonith with A",
            net(&[("protocol", "A"), ("fencing", "resource-and-stonith")]),
        ),
        (
            code::CONNECTED,
            0,
            "a new generation while connected",
            Command::NewCurrentUuid { minor: MINOR, clear_bitmap: false, force_resync: false },
        ),
        (code::RES_IN_USE, 0, "volumes left", Command::DelResource),
        (code::MINOR_CONFIGURED, 0, "a disk left", Command::DelMinor { minor: MINOR }),
        (code::MINOR_OR_VOLUME_EXISTS, 0, "the minor is taken", minor(MINOR, 1)),
        (code::MINOR_OR_VOLUME_EXISTS, 0, "the volume is taken", minor(MINOR + 1, 0)),
        (code::INVALID_PEER_NODE_ID, 0, "its own node id", peer(0)),
        (code::INVALID_PEER_NODE_ID, 0, "no node id", peer(32)),
        (code::ALREADY_EXISTS, 0, "a peer twice", peer(1)),
        (
            code::ALREADY_EXISTS,
            0,
            "a resource twice",
            Command::NewResource { name: "r0".into(), node_id: 0, options: Options::new() },
        ),
        (
            code::LOCAL_AND_PEER_ADDR,
            0,
            "a path twice",
            Command::NewPath { peer_node_id: 1, local: path.local, remote: path.remote },
        ),
        (code::INVALID_REQUEST, 0, "no name", Command::RenameResource { new_name: "a/b".into() }),
    ];
    check(&mut c, rows);
    c.nodes[0].ok(pause.clone());
    check(&mut c, vec![(code::PAUSE_IS_SET, 0, "paused twice", pause)]);
    let resume = Command::ResumeSync { peer_node_id: 0, volume: 0 };
    until("the other node knows", || {
        (c.nodes[1].refused(resume.clone()).code != code::PAUSE_IS_CLEAR).then_some(())
    });
    check(&mut c, vec![(code::PIC_PEER_DEP, 1, "the peer pauses", resume)]);
    drop(nbd);
}

#[test]
fn two_primaries_stay_allowed_while_there_are_two() {
    let mut setup = Setup::default();
    setup.net.extend([("protocol", "C"), ("allow-two-primaries", "yes")]);
    let mut c = Cluster::ready(&setup);
    c.nodes[0].ok(Command::Primary { force: false });
    c.nodes[1].ok(Command::Primary { force: false });
    let forbid = Command::NetOptions {
        peer_node_id: 0,
        options: options(&[("allow-two-primaries", "no")]),
        set_defaults: false,
    };
    check(&mut c, vec![(code::NEED_ALLOW_TWO_PRI, 1, "two Primaries", forbid.clone())]);
    c.nodes[1].ok(Command::Secondary { force: false });
    c.nodes[1].ok(forbid);
}

#[test]
fn about_devices() {
    let mut c = Cluster::prepare(&Setup { nodes: 1, ..Setup::default() });
    c.nodes[0].spawn();
    let early = vec![(code::RES_NOT_KNOWN, 0, "no resource yet", Command::Primary { force: false })];
    check(&mut c, early);
    c.nodes[0].configure();
    let (dir, disk) = (c.nodes[0].dir.clone(), c.nodes[0].disk.clone());
    let (empty, tiny) = (dir.join("empty"), dir.join("tiny"));
    std::fs::File::create(&empty).unwrap().set_len(8 << 20).unwrap();
    std::fs::write(&tiny, b"x").unwrap();
    let none = dir.join("none");
    let held = std::fs::File::options().read(true).write(true).open(&empty).unwrap();
    let rows = vec![
        (code::NO_UP_TO_DATE_DISK, 0, "no data", Command::Primary { force: false }),
        (code::NO_LOCAL_DISK, 0, "nothing to invalidate", invalidate()),
        (code::IS_DISKLESS, 0, "nothing to outdate", Command::Outdate { minor: MINOR }),
        (code::OPEN_DISK, 0, "no disk", attach(&none, &none, MetaIndex::Internal)),
        (code::OPEN_MD_DISK, 0, "no metadata device", attach(&disk, &none, MetaIndex::FlexExternal)),
        (code::DISK_NOT_BDEV, 0, "a folder", attach(&dir, &dir, MetaIndex::Internal)),
        (code::MD_NOT_BDEV, 0, "metadata in a folder", attach(&disk, &dir, MetaIndex::FlexExternal)),
        (code::MD_DISK_TOO_SMALL, 0, "no room", attach(&tiny, &tiny, MetaIndex::Internal)),
        (code::MD_IDX_INVALID, 0, "metadata beside itself", attach(&disk, &disk, MetaIndex::FlexExternal)),
        (code::MD_INVALID, 0, "no metadata", attach(&empty, &empty, MetaIndex::Internal)),
        (code::NO_DISK, 0, "options of no disk", {
            Command::DiskOptions { minor: MINOR, options: Options::new(), set_defaults: false }
        }),
        (code::NO_DISK, 0, "the size of no disk", c.nodes[0].resize_command()),
    ];
    check(&mut c, rows);
    held.lock().unwrap();
    let claimed = vec![
        (code::DISK_CLAIMED, 0, "a disk in use", attach(&empty, &empty, MetaIndex::Internal)),
        (code::MD_DISK_CLAIMED, 0, "metadata in use", attach(&disk, &empty, MetaIndex::FlexExternal)),
    ];
    check(&mut c, claimed);
    c.nodes[0].attach();
    c.nodes[0].ok(Command::Primary { force: true });
    c.nodes[0].peer(1, Options::new());
    let discard = Command::Connect { peer_node_id: 1, discard_my_data: true, tentative: false };
    check(&mut c, vec![(code::DISCARD_IMPOSSIBLE, 0, "the Primary's data", discard)]);
    // From the first write on, the metadata on disk says that it is in use.
    c.nodes[0].nbd().write(0, &[1; 4096]).unwrap();
    c.nodes[0].kill();
    c.nodes[0].spawn();
    c.nodes[0].configure();
    let unclean = attach(&disk, &disk, MetaIndex::Internal);
    check(&mut c, vec![(code::MD_UNCLEAN, 0, "after a crash", unclean)]);
}

fn invalidate() -> Command {
    Command::Invalidate { minor: MINOR, reset_bitmap: true, sync_from: None }
}

/// A peer that would not have to prove anything is not connected; one without a digest is.
#[test]
fn an_unknown_algorithm_keeps_no_resource_down() {
    let mut cluster = Cluster::prepare(&Setup::default());
    let node = &mut cluster.nodes[0];
    node.spawn();
    node.configure();
    let mut net: Options = [("verify-alg", "rot13")].into_iter().collect();
    node.peer(1, net.clone());
    node.ok(Command::Connect { peer_node_id: 1, discard_my_data: false, tentative: false });
    let refused =
        node.refused(Command::Verify { peer_node_id: 1, volume: 0, start_sector: None, stop_sector: None });
    assert_eq!(refused.code, code::NO_VERIFY_ALG);
    assert!(refused.info[0].contains("rot13"), "{refused:?}");
    net.set("cram-hmac-alg", "rot13");
    net.set("shared-secret", "sesame");
    node.ok(Command::DelPeer { peer_node_id: 1, force: true });
    node.peer(1, net);
    let refused =
        node.refused(Command::Connect { peer_node_id: 1, discard_my_data: false, tentative: false });
    assert_eq!(refused.code, code::AUTH_ALG, "{refused:?}");
    assert_eq!(node.connection(1).connection_state.as_str(), "StandAlone");
}
