//! Engines as processes: verify, checksum-based resync and a fixed resync rate on real files.

use crate::support::{Cluster, MINOR, Setup, until};
use palisade_control::{Command, Payload, ReplicationState, Reply};
use std::fs::File;
use std::os::unix::fs::{FileExt, MetadataExt};
use std::time::Instant;

fn verify() -> Command {
    Command::Verify { peer_node_id: 1, volume: 0, start_sector: None, stop_sector: None }
}

/// Waits for the end of a verify; returns the KiB out of sync on both sides.
fn ended(c: &mut Cluster) -> [u64; 2] {
    [(0, 1), (1, 0)].map(|(n, peer)| {
        until("the end of the verify", || {
            let pd = c.nodes[n].connection(peer).peer_devices[0].clone();
            (pd.replication_state == ReplicationState::Established).then_some(pd.out_of_sync)
        })
    })
}

#[test]
fn a_damaged_backing_file_is_found_and_repaired() {
    let setup =
        Setup { net: vec![("verify-alg", "sha256"), ("socket-check-timeout", "1")], ..Setup::default() };
    let mut cluster = Cluster::ready(&setup);
    for node in &mut cluster.nodes {
        let report = format!("echo $DRBD_VOLUME $DRBD_PEER_NODE_ID >> {}/found", node.dir.display());
        node.ok(Command::Handlers {
            handlers: [("out-of-sync".to_owned(), report)].into(),
            config_file: "drbd.conf".into(),
            node_names: Default::default(),
        });
    }
    let mut nbd = cluster.nodes[0].nbd();
    for n in 0..16_u64 {
        nbd.write(n << 20, &vec![n as u8 + 1; 1 << 20]).unwrap();
    }
    cluster.nodes[0].ok(verify());
    assert_eq!(ended(&mut cluster), [0, 0], "equal replicas");

    // Without the engine's knowledge.
    let disk = File::options().write(true).open(&cluster.nodes[1].disk).unwrap();
    disk.write_all_at(&[0; 4096], 5 << 20).unwrap();
    disk.write_all_at(&[0; 512], (9 << 20) + 4096 * 3 + 512).unwrap();
    disk.sync_all().unwrap();
    cluster.nodes[0].ok(verify());
    assert_eq!(ended(&mut cluster), [8, 8]);
    for (node, peer) in cluster.nodes.iter_mut().zip([1, 0]) {
        let last = node.status().history.unwrap().peers[&peer].verified[&0];
        assert_eq!((last.complete, last.differed), (true, 8));
        let log = until("the summary", || Some(node.log()).filter(|log| log.contains("Online verify found")));
        let (last_range, end) =
            (log.rfind("Out of sync: start").unwrap(), log.rfind("-> Established").unwrap());
        assert!(last_range < end, "{log}");
    }
    let ask = Command::Differences { peer_node_id: 1, volume: 0, start_sector: 0 };
    let Reply::Ok { payload: Payload::Differences(found), .. } = cluster.nodes[0].call(ask) else { panic!() };
    assert_eq!((found.runs, found.next), (vec![(5 << 11, 8), ((9 << 11) + 24, 8)], None));
    for (node, said) in cluster.nodes.iter().zip(["0 1\n", "0 0\n"]) {
        let file = node.dir.join("found");
        until("out-of-sync", || (std::fs::read_to_string(&file).ok()? == said).then_some(()));
    }

    cluster.nodes[1].ok(Command::Disconnect { peer_node_id: 0, force: false });
    cluster.nodes[1].connect(0);
    until("the repair", || {
        let pd = cluster.nodes[0].connection(1).peer_devices[0].clone();
        (pd.replication_state == ReplicationState::Established && pd.out_of_sync == 0).then_some(())
    });
    drop(nbd);
    cluster.end_equal(0);
}

#[test]
fn checksums_and_a_fixed_rate() {
    let setup = Setup { net: vec![("csums-alg", "sha1"), ("socket-check-timeout", "1")], ..Setup::default() };
    let mut cluster = Cluster::ready(&setup);
    let full = |c: &mut Cluster| {
        c.nodes[1].ok(Command::Invalidate { minor: MINOR, reset_bitmap: true, sync_from: None });
    };
    let received = |c: &mut Cluster| c.nodes[1].connection(0).peer_devices[0].received;
    let before = received(&mut cluster);
    full(&mut cluster);
    cluster.in_sync();
    assert_eq!(received(&mut cluster), before, "equal blocks are not transferred");

    let rate = 8 << 10;
    let options = [("c-plan-ahead", "0"), ("resync-rate", "8M")].into_iter().collect();
    cluster.nodes[1].ok(Command::PeerDeviceOptions {
        peer_node_id: 0,
        volume: 0,
        options,
        set_defaults: false,
    });
    let begin = Instant::now();
    full(&mut cluster);
    cluster.in_sync();
    // A busy machine can only make it slower. The core's tests check the exact rate, in simulated time.
    let done = cluster.nodes[1].size_kib() as f64 / begin.elapsed().as_secs_f64();
    assert!(done < 1.1 * f64::from(rate), "{done} instead of {rate} KiB/s");
    cluster.end_equal(0);
}

#[test]
fn a_thin_resync_gives_space_back_instead_of_transferring_zeroes() {
    let mut cluster = Cluster::ready(&Setup::default());
    let options = [("rs-discard-granularity", "65536")].into_iter().collect();
    cluster.nodes[1].ok(Command::DiskOptions { minor: MINOR, options, set_defaults: false });
    let allocated = |c: &Cluster| std::fs::metadata(&c.nodes[1].disk).unwrap().blocks() / 2;
    let mut nbd = cluster.nodes[0].nbd();
    nbd.write(20 << 20, &[7; 65536]).unwrap();
    nbd.flush().unwrap();
    drop(nbd);
    let (received, metadata) = (cluster.nodes[1].connection(0).peer_devices[0].received, allocated(&cluster));
    // What only this replica has; the other one has holes there.
    let disk = File::options().write(true).open(&cluster.nodes[1].disk).unwrap();
    disk.write_all_at(&[1; 8 << 20], 4 << 20).unwrap();
    disk.sync_all().unwrap();
    assert!(allocated(&cluster) >= metadata + (8 << 10));
    cluster.nodes[1].ok(Command::Invalidate { minor: MINOR, reset_bitmap: true, sync_from: None });
    cluster.in_sync();
    // An area at the end that is smaller is transferred in any case.
    let tail = cluster.nodes[1].size_kib() % 64;
    assert_eq!(cluster.nodes[1].connection(0).peer_devices[0].received - received, 64 + tail);
    assert!(allocated(&cluster) <= metadata + 64, "{} KiB", allocated(&cluster));
    cluster.end_equal(0);
}
