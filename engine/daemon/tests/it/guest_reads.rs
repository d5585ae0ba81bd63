//! Large reads, which the disk carries out in a guest's memory. A minimal virtio driver stands in for the guest.

#[path = "../../../vhost/examples/load/driver.rs"]
mod driver;

use crate::support::loop_device::run;
use crate::support::{Cluster, Node, Setup, create_disk, engine, until};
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
    let mut socket = libc::pollfd { fd: driver.as_raw_fd(), events: 0, revents: 0 };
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

/// Stops a process until it is dropped.
struct Stopped(Pid);

impl Drop for Stopped {
    fn drop(&mut self) {
        let _ = kill(self.0, Signal::SIGCONT);
    }
}

/// A Primary whose disk is the device of `lower`, and a guest that has read from it.
fn stacked_on(lower: &Node) -> (Cluster, Driver) {
    let (mut cluster, path) = (Cluster::prepare(&Setup::default()), device(lower));
    // The metadata belongs at the end of the disk.
    let node = &mut cluster.nodes[0];
    create_disk(&node.disk, run("blockdev", &["--getsize64", path.to_str().unwrap()]).parse().unwrap());
    let (from, to) = (format!("if={}", node.disk.display()), format!("of={}", path.display()));
    run("dd", &[&from, &to, "bs=1M", "conv=sparse,fsync"]);
    node.disk = path;
    cluster.start_prepared();
    let mut driver = connect(&cluster.nodes[0]);
    check_reads(&cluster.nodes[0], &mut driver, 1);
    (cluster, driver)
}

/// Makes the disk hang with a read into the guest's memory. That needs a grant, which may expire first.
fn hang(lower: &Node, upper: &mut Node, driver: &mut Driver) -> Stopped {
    until("a read under a grant", || {
        driver.submit(0, VIRTIO_BLK_T_IN, LARGE.into(), LARGE).unwrap();
        driver.complete().unwrap();
        let stopped = Stopped(Pid::from_raw(lower.pid() as i32));
        kill(stopped.0, Signal::SIGSTOP).unwrap();
        until("the disk to hang", || palisade_export::is_stopped(lower.pid()).then_some(()));
        driver.submit(0, VIRTIO_BLK_T_IN, 0, LARGE).unwrap();
        until("the read", || {
            let inflight = std::fs::read_to_string(disk(&device(lower)).join("inflight")).unwrap();
            (inflight.split_whitespace().next() != Some("0")).then_some(())
        });
        if upper.status().devices[0].statistics.unwrap().lower_pending == 0 {
            return Some(stopped);
        }
        drop(stopped);
        driver.complete().unwrap();
        None
    })
}

#[test]
fn a_guest_cannot_reconnect_while_the_disk_of_a_dead_engine_may_write_to_its_memory() {
    let mut lower = guaranteed("lower", 1910, &[2]);
    let (mut cluster, mut driver) = stacked_on(&lower.nodes[0]);
    let stopped = hang(&lower.nodes[0], &mut cluster.nodes[0], &mut driver);
    let before = received(&driver);
    kill(Pid::from_raw(cluster.nodes[0].pid() as i32), Signal::SIGKILL).unwrap();
    // No event shows that nothing happens. An exit takes milliseconds.
    assert!(!is_closed(&driver, 1000));
    drop(stopped);
    until("the disconnect", || is_closed(&driver, 100).then_some(()));
    assert!(received(&driver) != before, "the read did not go into the guest's memory");
    cluster.nodes[0].kill();
    lower.end_equal(0);
}

#[test]
fn writes_continue_and_an_upgrade_is_refused_while_a_detached_disk_hangs() {
    let mut lower = guaranteed("lower", 1913, &[2]);
    let (mut cluster, mut driver) = stacked_on(&lower.nodes[0]);
    let stopped = hang(&lower.nodes[0], &mut cluster.nodes[0], &mut driver);
    let node = &mut cluster.nodes[0];
    node.ok(Command::Detach { minor: node.minor, force: true, diskless: false });
    let refusal = node.refused(Command::ReplaceEngine { program: engine().display().to_string() });
    assert!(refusal.info.concat().contains("has not completed its requests"), "{refusal:?}");
    node.await_disk("Diskless");
    node.nbd().write(1 << 20, &[1; 4096]).unwrap();
    drop(stopped);
    driver.complete().unwrap();
    cluster.nodes[0].kill();
    lower.end_equal(0);
}
