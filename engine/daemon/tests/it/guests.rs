//! Volumes of virtual machines. QEMU has its disk by vhost-user-blk, and a guest that writes and verifies.

use crate::support::{Cluster, Node, Setup, engine, options, until};
use crate::takeover::{Aligned, guaranteed, outlives, primary_of, write_on_the_peer};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use palisade_control::{Command, Role};
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::os::unix::net::UnixStream;
use std::path::PathBuf;
use std::process::{Child, Command as Process};

const SOURCE: &str = include_str!("../../../../ocf-tests/tests/cluster/migration/guest.s");
/// What the guest prints while it verifies all its sectors twice.
const ROUND_BYTES: usize = 2 * 64 * 9;

struct Machine {
    process: Child,
    console: PathBuf,
}

impl Machine {
    fn start(node: &Node, name: &str, more: &[&str]) -> Self {
        let (socket, console) = (node.nbd_path().with_extension("vhost"), node.dir.join(name));
        let arguments = format!(
            "-nodefaults -display none -object memory-backend-memfd,id=ram,size=16M -machine memory-backend=ram -debugcon file:{} \
             -chardev socket,id=disk,path={},reconnect=1 -device vhost-user-blk-pci,chardev=disk",
            console.display(),
            socket.display()
        );
        Self {
            process: Process::new("qemu-system-x86_64")
                .args(arguments.split(' '))
                .args(more)
                .spawn()
                .unwrap(),
            console,
        }
    }

    /// Returns false if the guest gets an error or wrong data.
    fn continues(&self) -> bool {
        let printed = || std::fs::read(&self.console).unwrap_or_default();
        let wanted = printed().len() + ROUND_BYTES;
        !until("the guest", || Some(printed()).filter(|text| text.len() > wanted || text.contains(&b'!')))
            .contains(&b'!')
    }
}

impl Drop for Machine {
    fn drop(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}

fn auto_promote(node: &mut Node) {
    let options = options(&[("auto-promote", "yes"), ("auto-promote-timeout", "300")]);
    node.ok(Command::ResourceOptions { options, set_defaults: false });
}

/// A guest that has promoted the first node.
fn running(minor: u32) -> (Cluster, Machine) {
    let mut cluster = guaranteed("guest", minor, &[2]);
    let node = &mut cluster.nodes[0];
    std::fs::write(node.dir.join("guest.s"), SOURCE).unwrap();
    let install = format!(
        "as --32 -o guest.o guest.s && ld -m elf_i386 -Ttext 0x7c00 --oformat binary -o guest guest.o && \
         dd if=guest of=/dev/drbd{minor} conv=fsync,nocreat"
    );
    assert!(Process::new("sh").args(["-c", &install]).current_dir(&node.dir).status().unwrap().success());
    node.ok(Command::Secondary { force: false });
    auto_promote(node);
    let machine = Machine::start(node, "console", &[]);
    assert!(machine.continues());
    until("the device", || std::fs::File::open(format!("/dev/drbd{minor}")).ok());
    (cluster, machine)
}

#[test]
fn a_guest_keeps_its_volume_through_crashes_and_upgrades() {
    let (mut cluster, machine) = running(1975);
    let node = &mut cluster.nodes[0];
    assert!(node.refused(Command::Secondary { force: false }).info.concat().contains("virtual machine"));
    assert!(!Machine::start(node, "second", &[]).process.wait().unwrap().success());
    if outlives(node) {
        let qemu = Pid::from_raw(machine.process.id() as i32);
        kill(qemu, Signal::SIGSTOP).unwrap();
        until("QEMU to stop", || palisade_export::is_stopped(machine.process.id()).then_some(()));
        let refusal = node.refused(Command::ReplaceEngine { program: engine().display().to_string() });
        assert!(refusal.info.concat().contains("paused"), "{refusal:?}");
        kill(qemu, Signal::SIGCONT).unwrap();
        for _ in 0..2 {
            node.kill();
            node.spawn_resuming();
            assert!(machine.continues());
            node.ok(Command::ReplaceEngine { program: engine().display().to_string() });
            node.reach();
            assert!(machine.continues());
        }
    }
    drop(machine);
    until("the demotion", || (node.status().role == Role::Secondary).then_some(()));
    cluster.in_sync();
    cluster.down_equal();
}

#[test]
fn a_guest_fails_when_another_node_was_primary_meanwhile() {
    let (mut cluster, machine) = running(1978);
    cluster.nodes[0].kill();
    write_on_the_peer(&mut cluster);
    cluster.nodes[0].spawn_resuming();
    assert!(!machine.continues());
    assert!(cluster.nodes[0].log().contains("may have changed while it was disconnected"));
    assert_eq!(cluster.nodes[0].status().obstacles.stale_guests, [machine.process.id() as i32]);
    cluster.in_sync();
    until("the role", || (cluster.nodes[0].status().role == Role::Secondary).then_some(()));
    cluster.down_equal();
}

/// The socket stands in for QEMU 7.2, which reconnects like this while its guest is paused.
#[test]
fn a_guest_that_reconnects_without_a_handshake_is_reported() {
    let (mut cluster, machine) = running(1956);
    let node = &mut cluster.nodes[0];
    let waits = outlives(node);
    node.kill();
    drop(machine);
    node.environment.push(("PALISADE_DEVICE_WAIT", "15"));
    node.spawn_resuming();
    if waits {
        let _silent =
            until("the socket", || UnixStream::connect(node.nbd_path().with_extension("vhost")).ok());
        until("the report", || {
            (node.status().obstacles.stale_guests == [std::process::id() as i32]).then_some(())
        });
    }
    until("the demotion", || (node.status().role == Role::Secondary).then_some(()));
    cluster.in_sync();
    cluster.down_equal();
}

#[test]
fn a_guest_fails_after_a_forced_demotion() {
    let (mut cluster, machine) = running(1981);
    cluster.nodes[0].ok(Command::Secondary { force: true });
    assert!(!machine.continues());
    assert_eq!(cluster.nodes[0].status().role, Role::Secondary);
    cluster.nodes[0].promote_when_possible();
    cluster.in_sync();
    cluster.down_equal();
}

fn migratable(minor: u32) -> Cluster {
    let mut setup = Setup { nodes: 3, clients: &[2], quorum: "majority", ..Setup::default() };
    setup.net.push(("allow-two-primaries", "yes"));
    let mut cluster = primary_of(setup, "migrated", minor, "C");
    cluster.nodes[0].await_guarantee();
    cluster
}

#[test]
fn an_upgrade_that_would_take_the_disk_away_is_refused() {
    let mut cluster = migratable(1987);
    let refusal = |node: &mut Node| {
        node.refused(Command::ReplaceEngine { program: engine().display().to_string() }).info.concat()
    };
    let paused = Machine::start(&cluster.nodes[0], "console", &["-S"]);
    until("the guest", || cluster.nodes[0].log().contains("a guest has connected").then_some(()));
    assert!(refusal(&mut cluster.nodes[0]).contains("paused"));
    drop(paused);
    until("its end", || (cluster.nodes[0].status().devices[0].open == Some(false)).then_some(()));
    cluster.nodes[1].promote_when_possible();
    assert!(refusal(&mut cluster.nodes[1]).contains("Primary too"));
    cluster.nodes[1].ok(Command::Secondary { force: false });
    cluster.down_equal();
}

/// After a migration, the Secondary forwards its reads. The Primary returns them while it is being demoted.
#[test]
fn a_reader_does_not_notice_that_the_primary_is_demoted() {
    let mut cluster = migratable(1984);
    auto_promote(&mut cluster.nodes[1]);
    let device = until("the device", || {
        std::fs::File::options().read(true).custom_flags(libc::O_DIRECT).open("/dev/drbd1985").ok()
    });
    std::thread::scope(|scope| {
        let changes = scope.spawn(|| {
            for _ in 0..20 {
                cluster.nodes[0].promote_when_possible();
                device.read_exact_at(&mut Aligned([0; 4096]).0, 0).unwrap();
                cluster.nodes[0].ok(Command::Secondary { force: false });
            }
        });
        while !changes.is_finished() {
            device.read_exact_at(&mut Aligned([0; 4096]).0, 0).unwrap();
        }
    });
    drop(device);
    cluster.down_equal();
}
