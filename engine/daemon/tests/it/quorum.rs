//! A Primary that lost its quorum can be demoted and ended while nobody uses its device.

use crate::support::{Cluster, Leftovers, Setup, until};
use palisade_control::{Command, Options};
use std::fs::File;
use std::os::unix::fs::FileExt;
use std::process::Command as Process;

/// How the service on the isolated node ends.
#[derive(Clone, Copy, PartialEq, Debug)]
enum End {
    Secondary,
    Down,
    Signal,
}

fn isolated(policy: &str, end: End, minor: u32) {
    let name = format!("quorum{minor}-{}", std::process::id());
    let clients = &[2];
    let setup =
        Setup { nodes: 3, clients, quorum: "majority", name, minor, device: true, ..Setup::default() };
    let mut cluster = Cluster::prepare(&setup);
    let device = format!("/dev/drbd{minor}");
    let _end = Leftovers { minor, mount: "/nowhere".into(), paths: vec![device.clone().into()] };
    cluster.nodes[1].no_device();
    cluster.nodes[2].no_device();
    (0..3).for_each(|n| cluster.up(n));
    cluster.connected();
    cluster.nodes[0].ok(Command::NewCurrentUuid { minor, clear_bitmap: true, force_resync: false });
    cluster.in_sync();
    let options: Options = [("on-no-quorum", policy)].into_iter().collect();
    cluster.nodes[0].ok(Command::ResourceOptions { options, set_defaults: false });
    cluster.nodes[0].ok(Command::Primary { force: false });
    let file = File::options().write(true).open(&device).unwrap();
    file.write_all_at(&[1; 4096], 0).unwrap();
    file.sync_all().unwrap();
    // The other disk goes last: as long as the tiebreaker is there, it would be outdated, and quorum kept.
    cluster.nodes[2].kill();
    cluster.nodes[1].kill();
    until("the loss of quorum", || (!cluster.nodes[0].status().devices[0].quorum).then_some(()));
    if policy == "io-error" {
        // It stays in the cache, and cannot be written back.
        file.write_all_at(&[2; 4096], 8192).unwrap();
    }
    drop(file);
    let node = &mut cluster.nodes[0];
    // Quorum never returns, so an engine that waits for it runs into the timeout of one of these steps.
    match end {
        End::Secondary => {
            node.ok(Command::Secondary { force: false });
            assert_eq!(node.status().role.as_str(), "Secondary");
            node.down();
        }
        End::Down => node.down(),
        End::Signal => {
            Process::new("kill").arg(node.pid().to_string()).status().unwrap();
            until("the end of the engine", || (!node.is_running()).then_some(()));
        }
    }
}

#[test]
fn a_primary_that_fails_io_can_be_demoted() {
    isolated("io-error", End::Secondary, 941);
}

#[test]
fn a_primary_that_fails_io_can_be_taken_down() {
    isolated("io-error", End::Down, 942);
}

#[test]
fn a_frozen_primary_can_be_demoted() {
    isolated("suspend-io", End::Secondary, 943);
}

#[test]
fn a_frozen_primary_ends_on_a_signal() {
    isolated("suspend-io", End::Signal, 944);
}
