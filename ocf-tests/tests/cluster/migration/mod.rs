//! Live migrations of a QEMU guest that writes and verifies, with a link cut or a power cut in each phase.
//!
//! A power cut in this lab ends a node's processes, but keeps its disk's cache. The simulator covers lost caches.
#![allow(clippy::unwrap_used)]

use crate::servers::{
    REPLICATION, SHORT_TIMEOUTS, add_firewall, power_on, remove_firewall, shell, shows, some_servers, status,
    succeeds, until,
};
use palisade_ocf_tests::{Lab, Turn};

const DEVICE: &str = "/dev/drbd/by-res/web/0";
/// QEMU's options for each way to the volume.
const BY_DEVICE: &str =
    "-drive file=/dev/drbd/by-res/web/0,format=raw,if=virtio,cache=directsync,werror=stop,rerror=stop";
const BY_VHOST: &str = "-object memory-backend-memfd,id=ram,size=16M -machine memory-backend=ram \
    -chardev socket,id=disk,path=/run/palisade/web.0.vhost,reconnect=1 -device vhost-user-blk-pci,chardev=disk";
/// As in `guest.s`.
const SLOTS: u32 = 64;

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Debug)]
enum Phase {
    /// The target has opened the disk.
    Prepared,
    Copying,
    /// The guest runs on the target, and the source still has the disk open.
    Switched,
    /// The source has closed it.
    Closed,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Fault {
    Link,
    SourcePower,
    TargetPower,
    TiebreakerPower,
}

const PHASES: [Phase; 4] = [Phase::Prepared, Phase::Copying, Phase::Switched, Phase::Closed];
const FAULTS: [Fault; 4] = [Fault::Link, Fault::SourcePower, Fault::TargetPower, Fault::TiebreakerPower];

struct Hosts {
    lab: Lab,
    disk: &'static str,
    /// The node on which the guest runs, and the other replica.
    active: &'static str,
    idle: &'static str,
}

impl Hosts {
    fn new(disk: &'static str) -> Self {
        let hosts = Self { lab: some_servers(3), disk, active: "alice", idle: "bob" };
        hosts.lab.write("alice", "/root/guest.s", include_str!("guest.s")).unwrap();
        for line in [
            "palisade volume create web --size 16M --on alice,bob --tiebreaker charlie --live-migration",
            SHORT_TIMEOUTS,
            "cd /root && as --32 -o guest.o guest.s && ld -m elf_i386 -Ttext 0x7c00 --oformat binary -o guest guest.o",
            &format!("dd if=/root/guest of={DEVICE} conv=fsync,nocreat"),
        ] {
            succeeds(&hosts.lab, "alice", line);
        }
        if disk == BY_VHOST {
            // QEMU cannot pause the guest for an error that it does not see.
            succeeds(
                &hosts.lab,
                "alice",
                "palisade volume set web on-no-quorum=suspend-io on-no-data-accessible=suspend-io",
            );
        }
        shows(&hosts.lab, "alice", "palisade explain web", "has the guarantee");
        hosts.start_qemu("alice", "");
        hosts.guest_continues();
        hosts
    }

    fn start_qemu(&self, node: &str, options: &str) {
        let line = format!(
            "cd /root && rm -f console monitor.* && mkfifo monitor.in && touch console monitor.out && \
             systemd-run --collect --same-dir --unit vm qemu-system-x86_64 -nodefaults -display none -m 16 \
             -monitor pipe:monitor -debugcon file:console {options} {}",
            self.disk
        );
        succeeds(&self.lab, node, &line);
        shows(&self.lab, node, "cat /root/monitor.out", "(qemu)");
    }

    fn stop_qemu(&self, node: &str) {
        // It may have exited, or not have been started since a power cut.
        shell(&self.lab, node, "systemctl stop vm");
    }

    fn monitor(&self, node: &str, command: &str) {
        succeeds(&self.lab, node, &format!("echo '{command}' | timeout 60 tee /root/monitor.in"));
    }

    /// The last write that the guest has seen acknowledged on this node.
    fn acknowledged(&self, node: &str) -> Option<u32> {
        let console = succeeds(&self.lab, node, "tail -n 2 /root/console");
        assert!(!console.contains('!'), "the guest has read wrong data on {node}, after {console}");
        console.lines().rfind(|line| line.len() == 8).map(|line| u32::from_str_radix(line, 16).unwrap())
    }

    /// Waits until the guest has verified every sector once more.
    #[track_caller]
    fn guest_continues(&self) {
        until("the guest to run", || self.acknowledged(self.active).is_some());
        let wanted = self.acknowledged(self.active).unwrap().max(SLOTS) + SLOTS;
        until("the guest to write", || self.acknowledged(self.active) >= Some(wanted));
    }

    /// `status` as a whole is not OK: it warns of the link that keeps failing.
    fn await_redundancy(&self) {
        let volume = || status(&self.lab, self.active)["volumes"][0].take();
        until("all nodes and copies", || volume()["state"] == "ok");
        assert_eq!(volume()["guaranteed"], true);
    }

    fn enter(&mut self, phase: Phase) {
        match phase {
            Phase::Prepared => {
                self.start_qemu(self.idle, &format!("-incoming tcp:{}:4444", self.idle));
                // QEMU prints its prompt before it listens, and the source does not retry.
                shows(&self.lab, self.idle, "ss -Hltn sport 4444", "LISTEN");
            }
            Phase::Copying => {
                self.monitor(self.active, "migrate_set_parameter max-bandwidth 1k");
                self.monitor(self.active, &format!("migrate -d tcp:{}:4444", self.idle));
                shows(&self.lab, self.idle, "ss -Htn sport 4444", "ESTAB");
            }
            Phase::Switched => {
                self.monitor(self.active, "migrate_set_parameter max-bandwidth 1G");
                std::mem::swap(&mut self.active, &mut self.idle);
                self.guest_continues();
            }
            Phase::Closed => self.stop_qemu(self.idle),
        }
    }

    /// Cuts replication between the two replicas. The tiebreaker stays with the owner, so a guest on the other node pauses.
    fn cut_link(&self, phase: Phase) {
        let peer = succeeds(&self.lab, self.active, &format!("getent hosts {} | cut -d' ' -f1", self.idle));
        let rules = REPLICATION.map(|ports| format!("ip saddr {} {ports}", peer.trim()));
        add_firewall(&self.lab, self.active, &rules.each_ref().map(String::as_str));
        shows(&self.lab, self.idle, &format!("palisade drbdadm cstate web:{}", self.active), "Connecting");
        if phase < Phase::Switched {
            self.guest_continues();
        }
        remove_firewall(&self.lab, self.active);
        self.await_redundancy();
        self.monitor(self.active, "cont");
    }

    /// The other replica has to have every write, and the guest is started there.
    fn lose_guest(&mut self) {
        self.lab.power_cut(self.active).unwrap();
        self.stop_qemu(self.idle);
        let read = format!("dd if={DEVICE} of=/root/slots bs=64k count=1 iflag=direct");
        until("a read", || shell(&self.lab, self.idle, &read).success);
        let slots = succeeds(
            &self.lab,
            self.idle,
            &format!("od -An -v -j512 -w512 -tu4 /root/slots | head -n {SLOTS}"),
        );
        power_on(&self.lab, self.active);
        let acknowledged = self.acknowledged(self.active).unwrap();
        let oldest =
            slots.lines().map(|line| line.split_whitespace().next().unwrap().parse::<u32>().unwrap()).min();
        assert!(
            oldest > Some(acknowledged - SLOTS),
            "write {acknowledged} was acknowledged, but {oldest:?} remains"
        );
        std::mem::swap(&mut self.active, &mut self.idle);
        self.start_qemu(self.active, "");
    }

    fn migrate(&mut self, at: Phase, fault: Fault) {
        println!("from {} to {}: {fault:?} when {at:?}", self.active, self.idle);
        let victim = match fault {
            Fault::Link => None,
            Fault::SourcePower => Some(self.active),
            Fault::TargetPower => Some(self.idle),
            Fault::TiebreakerPower => Some("charlie"),
        };
        PHASES.into_iter().filter(|phase| *phase <= at).for_each(|phase| self.enter(phase));
        match victim {
            None => self.cut_link(at),
            Some(node) if node == self.active => self.lose_guest(),
            Some(node) => {
                self.lab.power_cut(node).unwrap();
                self.guest_continues();
                power_on(&self.lab, node);
            }
        }
        if matches!(fault, Fault::Link | Fault::TiebreakerPower) {
            PHASES.into_iter().filter(|phase| *phase > at).for_each(|phase| self.enter(phase));
        } else {
            self.monitor(self.active, "migrate_cancel");
        }
        self.guest_continues();
        self.await_redundancy();
    }
}

#[test]
fn a_guest_outlives_the_source_of_its_migration() {
    let _turn = Turn::take().unwrap();
    Hosts::new(BY_DEVICE).migrate(Phase::Switched, Fault::SourcePower);
}

#[test]
fn a_vhost_guest_outlives_the_source_of_its_migration() {
    let _turn = Turn::take().unwrap();
    Hosts::new(BY_VHOST).migrate(Phase::Switched, Fault::SourcePower);
}

#[test]
#[ignore = "takes about 12 minutes"]
fn a_guest_loses_no_write_in_fifty_migrations_with_faults() {
    migrate_with_faults(BY_DEVICE, 50);
}

#[test]
#[ignore = "takes about 4 minutes"]
fn a_vhost_guest_loses_no_write_with_any_fault_in_any_phase() {
    migrate_with_faults(BY_VHOST, PHASES.len() * FAULTS.len());
}

fn migrate_with_faults(disk: &'static str, count: usize) {
    let _turn = Turn::take().unwrap();
    let mut hosts = Hosts::new(disk);
    let cases = PHASES.into_iter().flat_map(|phase| FAULTS.map(|fault| (phase, fault)));
    cases.rev().cycle().take(count).for_each(|(phase, fault)| hosts.migrate(phase, fault));
}
