//! Large reads, which the disk carries out in a guest's memory. A minimal virtio driver stands in for the guest.

#[path = "../../../vhost/examples/load/driver.rs"]
mod driver;

use crate::support::loop_device::run;
use crate::support::{Cluster, Node, Setup, create_disk, until};
use crate::takeover::{device, disk, guaranteed};
use driver::{DATA, Driver};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use palisade_control::Command;
use std::os::fd::AsRawFd;
use virtio_bindings::virtio_blk::VIRTIO_BLK_T_IN;
use vm_memory::{Bytes, GuestAddress};

const LARGE: u32 = 256 << 10;

fn connect(node: &Node) -> Driver {
    let socket = node.nbd_path().with_extension("vhost");
    until("the socket", || socket.exists().then_some(()));
    Driver::connect(socket.to_str().unwrap(), LARGE.into()).unwrap()
}

fn received(driver: &Driver) -> Vec<u8> {
    let mut data = vec![0; LARGE as usize];
    driver.memory.read_slice(&mut data, GuestAddress(DATA)).unwrap();
    data
}

/// Waits for the engine's end of the socket to close.
#[allow(unsafe_code)]
fn is_closed(driver: &Driver, timeout_ms: i32) -> bool {
    let mut socket = libc::pollfd { fd: driver.connection.as_raw_fd(), events: 0, revents: 0 };
    // SAFETY: one valid entry.
    unsafe { libc::poll(&raw mut socket, 1, timeout_ms) == 1 }
}

/// Writes a new pattern, and reads it through the core and then under a grant.
fn check_reads(node: &Node, driver: &mut Driver, seed: u32) {
    let data: Vec<_> = (0..2 * LARGE).map(|n| ((n + seed) % 251) as u8).collect();
    node.nbd().write(0, &data).unwrap();
    for offset in [0, 4096, LARGE] {
        driver.submit(0, VIRTIO_BLK_T_IN, offset.into(), LARGE).unwrap();
        driver.complete().unwrap();
        assert!(received(driver) == data[offset as usize..][..LARGE as usize], "at {offset}");
    }
}

#[test]
fn a_guest_reads_from_the_disk_and_from_a_peer_with_and_without_io_uring() {
    for no_uring in [false, true] {
        let mut cluster = Cluster::prepare(&Setup::default());
        cluster.nodes[0].no_uring = no_uring;
        cluster.start_prepared();
        let node = &mut cluster.nodes[0];
        let mut driver = connect(node);
        check_reads(node, &mut driver, 1);
        node.ok(Command::Detach { minor: node.minor, force: false, diskless: false });
        check_reads(node, &mut driver, 2);
    }
}

/// The disk is the device of another engine, which is stopped.
#[test]
fn a_guest_cannot_reconnect_while_the_disk_of_a_dead_engine_may_write_to_its_memory() {
    let mut lower = guaranteed("lower", 1910, &[2]);
    let mut cluster = Cluster::prepare(&Setup::default());
    let path = device(&lower.nodes[0]);
    // The metadata belongs at the end of the disk.
    let node = &mut cluster.nodes[0];
    let bytes = run("blockdev", &["--getsize64", path.to_str().unwrap()]).parse().unwrap();
    create_disk(&node.disk, bytes);
    run(
        "dd",
        &[
            &format!("if={}", node.disk.display()),
            &format!("of={}", path.display()),
            "bs=1M",
            "conv=sparse,fsync",
        ],
    );
    node.disk.clone_from(&path);
    cluster.start_prepared();
    let node = &mut cluster.nodes[0];
    let mut driver = connect(node);
    check_reads(node, &mut driver, 1);

    let server = lower.nodes[0].pid();
    kill(Pid::from_raw(server as i32), Signal::SIGSTOP).unwrap();
    until("the disk to hang", || palisade_export::is_stopped(server).then_some(()));
    let before = received(&driver);
    driver.submit(0, VIRTIO_BLK_T_IN, 0, LARGE).unwrap();
    until("the read", || {
        let inflight = std::fs::read_to_string(disk(&path).join("inflight")).unwrap();
        (inflight.split_whitespace().next() != Some("0")).then_some(())
    });
    node.kill();
    // A kernel that frees the ring too early does so within milliseconds.
    let closed_early = is_closed(&driver, 500);
    kill(Pid::from_raw(server as i32), Signal::SIGCONT).unwrap();
    assert!(!closed_early);
    until("the disconnect", || is_closed(&driver, 100).then_some(()));
    assert!(received(&driver) != before, "the read did not go into the guest's memory");
    lower.end_equal(0);
}
