//! Each command of `palisade volume` and `palisade cluster tls` that writes or deletes, with something in its way that is not its own.

#![allow(clippy::unwrap_used)]

use crate::servers::{NODES, job_of, servers, shell, shows, succeeds, until};
use palisade_ocf_tests::{Lab, Turn};

const THREE: &str = "--size 8M --on alice,bob --tiebreaker charlie";

/// Pools of files on XFS, which can share blocks. The variables make `mkfs.xfs` accept a small disk.
const POOL: &str = "TEST_DIR=1 TEST_DEV=1 QA_CHECK_FS=1 mkfs.xfs -q /dev/vdb && mkdir -p /var/lib/volumes && \
                    mount /dev/vdb /var/lib/volumes && mkdir -p /etc/drbd.d";

struct PoolServers(Lab);

impl PoolServers {
    fn new() -> Self {
        let site = Self(servers());
        for node in NODES {
            site.run(node, POOL);
        }
        site
    }

    #[track_caller]
    fn run(&self, node: &str, line: &str) -> String {
        succeeds(&self.0, node, line).trim().to_owned()
    }

    #[track_caller]
    fn volume(&self, words: &str) -> String {
        self.run("alice", &format!("palisade volume {words} 2>&1"))
    }

    #[track_caller]
    fn snapshots(&self, words: &str) -> String {
        self.run("alice", &format!("palisade snapshots {words} 2>&1"))
    }

    #[track_caller]
    fn refused(&self, words: &str, why: &str) {
        let ran = shell(&self.0, "alice", &format!("palisade {words}"));
        assert!(!ran.success && ran.err.contains(why), "{words}\n{}{}", ran.out, ran.err);
    }

    /// The command is refused because of a file on a node, which it leaves as it is.
    #[track_caller]
    fn keeps(&self, node: &str, path: &str, words: &str) {
        self.0.write(node, path, "# precious").unwrap();
        self.refused(words, node);
        assert_eq!(self.run(node, &format!("cat '{path}' && rm '{path}'")), "# precious");
    }

    /// The files of a volume on all nodes.
    fn files(&self, name: &str) -> Vec<String> {
        let list = format!(
            "ls -d /etc/drbd.d/{name}.res /var/lib/volumes/{name} /var/lib/palisade/volumes/{name}.json"
        );
        NODES
            .iter()
            .flat_map(|node| {
                shell(&self.0, node, &list)
                    .out
                    .lines()
                    .map(|file| format!("{node}:{file}"))
                    .collect::<Vec<_>>()
            })
            .collect()
    }
}

#[test]
fn no_command_destroys_what_is_in_its_way() {
    let _turn = Turn::take().unwrap();
    let site = PoolServers::new();
    create(&site);
    site.volume(&format!("create web {THREE} --mkfs ext4 --mount /srv/web"));
    snapshot(&site);
    relocate(&site);
    undecided(&site);
    unresolved_verify(&site);
    small_tiebreaker(&site);
    delete(&site);
    containers(&site);
    certificates(&site);
}

#[test]
fn an_interrupted_move_does_not_undo_later_changes() {
    let _turn = Turn::take().unwrap();
    let site = PoolServers::new();
    site.volume("create web --size 8M --on alice,bob");
    // A handler that refuses the resync keeps the move waiting until it is killed.
    site.0
        .write("dave", "/etc/drbd.d/a.res", "common { handlers { before-resync-target \"exit 3\"; } }")
        .unwrap();
    let line = "echo $$ >/root/pid; exec palisade volume move web bob dave";
    let mut running = site.0.begin("alice", &["sh", "-c", line]).unwrap();
    until("the new replica", || shell(&site.0, "dave", "palisade drbdadm role web").success);
    assert!(
        !shell(&site.0, "dave", "palisade explain web").out.contains("interrupted"),
        "it is still running"
    );
    site.run("alice", "kill $(cat /root/pid)");
    running.wait().unwrap();
    until("the advice to repeat the move", || {
        shell(&site.0, "dave", "palisade explain web").out.contains("palisade volume move web bob dave\n")
    });
    site.refused("volume grow web 12M", "dave: another operation on 'web' was interrupted");

    site.run("dave", "rm /etc/drbd.d/a.res");
    for node in ["alice", "bob"] {
        site.run(node, "echo '# edited' >>/etc/drbd.d/web.res");
    }
    assert!(site.volume("move web bob dave").contains("starting over"));
    for node in ["alice", "dave"] {
        site.run(node, "grep -x '# edited' /etc/drbd.d/web.res");
    }
    site.refused("volume grow web 4M", "is already 8 MiB");
}

#[test]
fn explain_and_doctor_name_an_interrupted_create() {
    let _turn = Turn::take().unwrap();
    let site = PoolServers::new();
    site.run("alice", "systemctl mask -q palisade@web.target");
    site.refused("volume create web --size 8.3M --on alice,bob --tiebreaker charlie", "Repeat the command");
    site.run("alice", "systemctl unmask -q palisade@web.target");
    let explained = shell(&site.0, "alice", "palisade explain web");
    for said in [&explained.out, &shell(&site.0, "alice", "palisade doctor --no-ssh").out] {
        assert!(said.contains("'palisade volume create' was interrupted"), "{said}");
    }
    assert!(!explained.success);
    // As while another command waits for a resync.
    for (reserved, is_reported) in [("other", true), ("web", false)] {
        let line = format!(
            r#"cd /run/palisade/volume && mkdir -p reserved && cd reserved && flock job sh -c \
               'echo "$0" >job; palisade explain web' '{{"holder": "job", "volumes": ["{reserved}"]}}'"#
        );
        assert_eq!(shell(&site.0, "alice", &line).out.contains("was interrupted"), is_reported, "{reserved}");
    }
    site.run("alice", explained.out.lines().nth(1).unwrap());
    until("nothing to explain", || shell(&site.0, "alice", "palisade explain web").success);
}

#[test]
fn a_repeated_create_formats_no_volume_that_has_data() {
    let _turn = Turn::take().unwrap();
    let site = PoolServers::new();
    // A masked unit makes the command fail at its very end, where nothing is taken back.
    let create = "volume create web --size 8M --on alice,bob --mkfs ext4";
    site.run("alice", "systemctl mask -q palisade@web.target");
    site.refused(create, "Repeat the command");
    site.run("alice", "systemctl unmask -q palisade@web.target");
    until("a mount on bob", || shell(&site.0, "bob", "mount /dev/drbd100 /mnt").success);
    site.run("bob", "echo kept >/mnt/file && sync");
    site.refused(create, "cannot read /dev/drbd100");
    assert_eq!(site.run("bob", "cat /mnt/file && umount /mnt"), "kept");
    site.run("bob", "yes | head -c 8192 | dd of=/dev/drbd100 conv=fsync status=none");
    until("a refusal", || {
        shell(&site.0, "alice", &format!("palisade {create}")).err.contains("it contains data")
    });
    assert_eq!(site.run("bob", "head -c 2 /var/lib/volumes/web"), "y");
}

#[test]
fn a_volume_whose_device_waits_for_an_engine_is_not_deleted() {
    let _turn = Turn::take().unwrap();
    let site = PoolServers::new();
    site.run("alice", "systemctl set-environment PALISADE_DEVICE_WAIT=120");
    site.volume(&format!("create web {THREE} --mkfs ext4 --mount /srv/web"));
    site.run(
        "alice",
        "mkdir /run/systemd/system/palisaded@web.service.d && \
         printf '[Service]\\nRestartSec=120\\n' >/run/systemd/system/palisaded@web.service.d/slow.conf && \
         systemctl daemon-reload && systemctl kill --kill-whom=main -s KILL palisaded@web",
    );
    site.refused("volume delete web --yes", "waits for a new engine");
    site.run("alice", "systemctl restart palisaded@web && echo kept >/srv/web/file && sync /srv/web/file");

    // A guest does not open the device.
    site.volume(&format!("create vm {THREE}"));
    site.run(
        "alice",
        "cd /run/systemd/system && cp -r palisaded@web.service.d palisaded@vm.service.d && systemctl daemon-reload",
    );
    start_guest(&site);
    site.run("alice", "systemctl kill --kill-whom=main -s KILL palisaded@vm");
    site.refused("volume delete vm --yes", "waits for a new engine");

    // systemd's restart keeps what the administrator has done.
    site.run(
        "bob",
        "palisade drbdadm disconnect web:charlie && systemctl kill --kill-whom=main -s KILL palisaded@web",
    );
    let unit = "systemctl show palisaded@web --value -p NRestarts -p SubState | sort | xargs";
    until("the restart", || site.run("bob", unit) == "1 running");
    assert_eq!(site.run("bob", "palisade drbdadm cstate web:charlie"), "StandAlone");

    // The sockets of a killed engine are deleted, but not those of a volume with a longer name.
    site.volume(&format!("create web.0 {THREE}"));
    site.run("alice", "umount /srv/web && palisade drbdadm primary web && test -S /run/palisade/web.0.nbd");
    site.run("alice", "systemctl kill --kill-whom=main -s KILL palisaded@web");
    until("the deletion", || shell(&site.0, "alice", "palisade volume delete web --yes").success);
    let sockets = site.run("alice", "cd /run/palisade && ls | grep -E '^web.*(nbd|sock|vhost)$' | xargs");
    assert_eq!(sockets, "web.0.0.vhost web.0.sock");
}

#[test]
fn a_volume_whose_users_have_lost_their_engine_is_not_deleted() {
    let _turn = Turn::take().unwrap();
    let site = PoolServers::new();
    site.run(
        "alice",
        "systemctl set-environment PALISADE_DEVICE_WAIT=0 && mkdir /run/systemd/system/palisaded@.service.d && \
         printf '[Service]\\nRestart=no\\n' >/run/systemd/system/palisaded@.service.d/once.conf && systemctl daemon-reload",
    );
    let kill = |name: &str| {
        site.run("alice", &format!("systemctl kill --kill-whom=main -s KILL palisaded@{name}"));
        until("the engine's end", || {
            !shell(&site.0, "alice", &format!("systemctl is-active palisaded@{name}")).success
        });
    };
    site.volume(&format!("create web {THREE} --mkfs ext4 --mount /srv/web"));
    kill("web");
    site.refused("volume delete web --yes", "/srv/web");
    site.run("alice", "umount /srv/web");
    site.volume("delete web --yes");

    site.volume(&format!("create vm {THREE}"));
    start_guest(&site);
    kill("vm");
    site.refused("volume delete vm --yes", "died under a guest");
    site.run("alice", "systemctl stop guest && palisade drbdadm up vm");
    site.volume("delete vm --yes");
}

/// Starts a guest on alice that uses the volume `vm` by vhost-user.
fn start_guest(site: &PoolServers) {
    site.run(
        "alice",
        "systemd-run --unit guest qemu-system-x86_64 -nodefaults -display none -machine memory-backend=ram \
         -object memory-backend-memfd,id=ram,size=16M -chardev socket,id=disk,path=/run/palisade/vm.0.vhost,reconnect=1 \
         -device vhost-user-blk-pci,chardev=disk",
    );
    until("the guest", || site.run("alice", "cat /run/palisade/vm.record").contains("guests"));
}

#[test]
fn a_node_that_is_restored_from_before_a_growth_rejoins_as_explain_says() {
    let _turn = Turn::take().unwrap();
    let site = PoolServers::new();
    let is_healthy = || shell(&site.0, "bob", "palisade explain web").out.contains("has the guarantee");
    let restore = |files| format!("palisade drbdadm down web && tar -C / -xf /root/old.tar {files}");
    let data = "dd if=/var/lib/volumes/web bs=1M count=16 status=none | md5sum";
    site.volume(&format!("create web {THREE}"));
    until("the guarantee", is_healthy);
    site.run(
        "bob",
        "palisade drbdadm down web && tar -C / -cf /root/old.tar var/lib/volumes var/lib/drbd etc/drbd.d && \
         palisade drbdadm up web",
    );
    until("the guarantee", is_healthy);
    site.volume("grow web 16M");
    site.run("alice", "dd if=/dev/urandom of=/dev/drbd100 bs=1M count=16 iflag=fullblock conv=fsync");
    let written = site.run("alice", data);

    site.run("bob", &restore("var"));
    shell(&site.0, "bob", "palisade drbdadm up web; palisade drbdadm adjust web");
    shows(&site.0, "bob", "palisade explain web", "palisade volume grow web 16384K");
    site.refused("volume grow web 8M", "shrinking is not supported");
    assert!(site.volume("grow web 16384K").contains("the disk on bob was extended"));
    until("the resync", is_healthy);
    assert_eq!(site.run("bob", data), written);

    site.run("bob", &format!("{} && palisade drbdadm up web", restore("var etc")));
    shows(&site.0, "bob", "palisade explain web", "palisade manager resolve web --keep");
    site.run("bob", "palisade manager resolve web --keep alice");
    until("the resync", is_healthy);
    assert_eq!(site.run("bob", data), written);
}

#[test]
fn a_deposed_primary_and_a_detached_disk_are_left_alone() {
    let _turn = Turn::take().unwrap();
    let site = PoolServers::new();
    site.volume(&format!("create web {THREE} --mkfs ext4 --mount /srv/web"));
    site.run(
        "alice",
        "for chain in INPUT OUTPUT; do iptables -A $chain -p tcp -m multiport --ports 7790 -j DROP; done",
    );
    until("a mount on bob", || shell(&site.0, "bob", "mount /dev/drbd100 /mnt").success);
    site.run("bob", "echo new >/mnt/file && sync");
    site.run("alice", "iptables -F");
    until("a deposed Primary", || {
        shell(&site.0, "alice", "palisade explain web").out.contains("was cut off")
    });
    assert!(site.snapshots("create web s").contains("alice: no snapshot"));
    assert_eq!(site.run("bob", "umount /mnt && debugfs -R 'cat /file' /var/lib/volumes/web.s"), "new");
    site.run("alice", "umount /srv/web");
    until("the resync", || shell(&site.0, "alice", "palisade explain web").success);

    site.run("bob", "palisade drbdadm detach web && cd /var/lib/volumes && rm web && echo mine >web");
    site.refused("volume grow web 12M", "bob: the disk of 'web' is not attached");
    site.run("alice", "palisade drbdadm down web");
    assert!(
        site.volume("delete web --yes")
            .contains("bob: /var/lib/volumes/web is missing or does not belong to")
    );
    assert_eq!(site.files("web"), ["bob:/var/lib/volumes/web"]);
    assert_eq!(site.run("bob", "cat /var/lib/volumes/web"), "mine");
}

fn create(site: &PoolServers) {
    let create = format!("volume create x {THREE}");
    site.keeps("bob", "/var/lib/volumes/x", &create);
    site.keeps("charlie", "/etc/drbd.d/x.res", &create);
    site.run("alice", "mkdir -p /srv/x /srv/other && mount -t tmpfs none /srv/other");
    site.keeps("alice", "/srv/x/file", &format!("{create} --mkfs ext4 --mount /srv/x"));
    site.refused(&format!("{create} --mkfs ext4 --mount /srv/other"), "another file system is mounted");
    site.run("bob", "ln -s /root/elsewhere /var/lib/volumes/x");
    site.refused(&create, "bob: /var/lib/volumes/x already exists");
    site.run("bob", "rm /var/lib/volumes/x && test ! -e /root/elsewhere");

    let firewall = |verb: &str| {
        for rule in ["INPUT -p tcp --dport 7790 -j DROP", "OUTPUT -p tcp --dport 7790 -j DROP"] {
            site.run("bob", &format!("iptables {verb} {rule}"));
        }
    };
    firewall("-A");
    site.refused(&create, "is a firewall blocking TCP port 7790?");
    firewall("-D");
    // XFS needs 300 MB.
    site.refused(&format!("{create} --mkfs xfs"), "Rolled back; the volume was not created");
    assert_eq!(site.files("x"), [""; 0]);

    for node in ["alice", "bob"] {
        let pools = "[files]\ndirectory = '/var/lib/volumes'\n[quote]\ndirectory = '/srv/3.5\" \\disks'\n\
                     [break]\ndirectory = \"/srv/a\\nb\"\n";
        site.run(node, "cp /etc/palisade/pools.toml /root");
        site.0.write(node, "/etc/palisade/pools.toml", pools).unwrap();
    }
    site.refused(&format!("{create} --pool break"), "is not valid in drbd.conf");
    site.volume(&format!("create x {THREE} --pool quote"));
    assert_eq!(site.run("alice", "blockdev --getsize64 /dev/drbd100"), "8388608");
    site.volume("delete x --yes");
    for node in ["alice", "bob"] {
        assert_eq!(site.run(node, "cp /root/pools.toml /etc/palisade && find /srv/3* -type f"), "");
    }
}

fn snapshot(site: &PoolServers) {
    let read = |label: &str| site.run("bob", &format!("debugfs -R 'cat /file' /var/lib/volumes/web.{label}"));
    site.keeps("bob", "/var/lib/volumes/web.old", "snapshots create web old");
    site.run("alice", "test ! -e /var/lib/volumes/web.old && echo first >/srv/web/file");
    site.snapshots("create web old");
    site.run("alice", "echo second >/srv/web/file");
    site.refused("snapshots create web old", "choose another label");
    site.refused(&format!("volume create web.old {THREE}"), "already exists");
    assert_eq!(read("old"), "first");
    // XFS reports another alignment for a file that shares blocks.
    let sector_size = "blockdev --getss $(palisade drbdadm sh-dev web)";
    let before = site.run("bob", sector_size);
    site.run("bob", "palisade drbdadm down web && palisade drbdadm up web");
    until("the resync", || shell(&site.0, "alice", "palisade explain web").success);
    assert_eq!(site.run("bob", sector_size), before);

    // What the administrator has frozen stays frozen.
    site.run("alice", "fsfreeze -f /srv/web");
    site.snapshots("create web frozen");
    site.run("alice", "fsfreeze -u /srv/web");
    assert_eq!(read("frozen"), "second");

    site.run("bob", "chattr +i /var/lib/volumes");
    site.refused("snapshots create web half", "bob: ");
    site.run("bob", "chattr -i /var/lib/volumes && palisade drbdadm disconnect web");
    site.run("alice", "test ! -e /var/lib/volumes/web.half && echo third >/srv/web/file");
    assert!(site.snapshots("create web stale").contains("bob: no snapshot"));
    site.run("bob", "test ! -e /var/lib/volumes/web.stale && palisade drbdadm connect web");
    until("the resync", || shell(&site.0, "alice", "palisade explain web").success);
}

fn relocate(site: &PoolServers) {
    let before = site.files("web");
    site.snapshots("create web precious");
    site.run("alice", "rm /var/lib/volumes/web.precious");
    for words in [
        "volume move web bob dave",
        "volume remove-replica web bob",
        "node replace bob dave",
        "node remove bob",
    ] {
        site.refused(words, "bob has the only reachable copy of these snapshots of 'web': precious;");
    }
    site.snapshots("delete web precious --yes");
    for (to, why) in
        [("alice", "has a replica"), ("charlie", "diskless"), ("bob", "both the source and the destination")]
    {
        site.refused(&format!("volume move web bob {to}"), why);
    }
    site.keeps("dave", "/var/lib/volumes/web", "volume move web bob dave");
    site.keeps("dave", "/etc/drbd.d/web.res", "volume move web bob dave");
    site.0.write("dave", "/etc/drbd.conf", "# includes nothing").unwrap();
    site.refused("volume move web bob dave", "does not include");
    assert!(!site.run("alice", "cat /etc/drbd.d/web.res").contains("dave"));
    assert_eq!(site.files("web"), before);

    site.run("dave", "rm /etc/drbd.conf");
    site.volume("move web bob dave");
    let used: u32 = site.run("dave", "du -k /var/lib/volumes/web | cut -f1").parse().unwrap();
    assert!(used < 4096, "the new replica has allocated {used} KiB");
}

/// Nothing says that alice's copy is the right one.
fn undecided(site: &PoolServers) {
    site.volume(&format!("create odd {THREE}"));
    site.run("bob", "printf good | dd of=/var/lib/volumes/odd conv=notrunc,fsync status=none");
    site.refused("volume scrub start odd --wait", "undecided");
    for words in ["volume move odd bob dave", "volume remove-replica odd bob", "node replace bob dave"] {
        site.refused(words, "bob may have the only good copy");
    }
    assert!(site.volume("remove-replica odd bob --force").contains("/var/lib/volumes/odd was kept"));
    let hint = site.run("bob", "! palisade volume delete odd --yes 2>&1");
    assert!(hint.contains("run 'rm /var/lib/volumes/odd'"), "{hint}");
    assert_eq!(site.run("bob", "head -c 4 /var/lib/volumes/odd"), "good");
    site.volume("delete odd --yes");
}

fn unresolved_verify(site: &PoolServers) {
    site.volume("create pair --size 8M --on alice,bob");
    site.volume("set pair verify-alg=crc32c");
    site.run("alice", "echo bad | dd of=/var/lib/volumes/pair bs=4k seek=10 conv=notrunc,fsync status=none");
    site.run("alice", "palisade drbdadm verify pair");
    until("the verify", || {
        shell(&site.0, "alice", "palisade explain pair").out.contains("Online verify found")
    });
    site.refused("volume grow pair 12M", "a verify found that 'pair' differs");
    for words in ["volume move pair bob dave", "node replace bob dave"] {
        site.refused(words, "bob may have the only good copy; see 'palisade explain pair'");
    }
    site.refused("volume scrub start pair --wait", "undecided");
    site.run("alice", "palisade volume scrub resolve pair --keep bob --yes");
    until("the repair", || shell(&site.0, "alice", "palisade volume grow pair 12M").success);
    site.volume("delete pair --yes");
}

fn small_tiebreaker(site: &PoolServers) {
    site.run(
        "charlie",
        "systemctl -q disable --now palisade@web.target; palisade drbdadm down web; \
         systemctl start palisade-tiebreaker || ! journalctl -n 20 -u palisade-tiebreaker",
    );
    until("the tiebreaker", || shell(&site.0, "alice", "palisade explain web").success);
    until("its own view", || shell(&site.0, "charlie", "palisade explain web").success);
    assert!(site.run("charlie", "palisade volume list").contains("Diskless"));
    let doctor = shell(&site.0, "charlie", "palisade doctor --no-ssh").out;
    assert!(doctor.contains("served by palisade-tiebreaker") && !doctor.contains("drbdadm up"), "{doctor}");
    site.snapshots("create web beside");
    // An online resize2fs needs a capability that the lab may lack.
    site.run("alice", "umount /srv/web");
    site.volume("grow web 12M");
    site.volume("move web dave bob");
    until("the tiebreaker", || shell(&site.0, "bob", "palisade explain web").success);
    site.run("alice", "palisade drbdadm adjust web");
    assert_eq!(site.run("alice", "blockdev --getsize64 /dev/drbd100"), "12582912");
    new_volume_beside_small_tiebreaker(site);
    site.run("charlie", "systemctl stop palisade-tiebreaker && palisade drbdadm up web");
}

/// The running tiebreaker will read the new files at the next boot, so no engine may compete for their ports.
fn new_volume_beside_small_tiebreaker(site: &PoolServers) {
    let is_served_alone = |name: &str| {
        let check = format!(
            "palisade-tiebreaker status | grep '^{name} ' && ! test -e /run/palisade/{name}.sock && \
             ! systemctl is-enabled palisade@{name}.target"
        );
        site.run("charlie", &check);
    };
    site.volume(&format!("create voted {THREE}"));
    is_served_alone("voted");
    site.volume("rename voted renamed");
    is_served_alone("renamed");
    site.volume("remove-replica renamed charlie");
    site.volume("add-replica renamed charlie --tiebreaker");
    is_served_alone("renamed");
    for words in ["create kept --size 8M --on alice,charlie", "add-replica renamed charlie"] {
        site.refused(&format!("volume {words}"), "would not start with a replica");
    }
    site.run("charlie", "palisade-tiebreaker check");
    site.volume("delete renamed --yes");

    site.volume("remove-replica web charlie");
    site.run("charlie", "systemctl restart palisade-tiebreaker");
    site.volume("add-replica web charlie --tiebreaker");
    is_served_alone("web");

    site.run("charlie", "systemctl enable palisade-tiebreaker && systemctl stop palisade-tiebreaker");
    site.refused(&format!("volume create kept {THREE}"), "enabled but not running");
    site.run("charlie", "systemctl disable palisade-tiebreaker");
    assert_eq!(site.files("kept"), Vec::<String>::new());
}

fn delete(site: &PoolServers) {
    let before = site.files("web");
    let resource = |name: &str, disk: &str| {
        format!(
            "resource {name} {{ device minor 7; meta-disk internal; {disk}
                on bob {{ node-id 0; address 10.0.0.8:7999; }} on erin {{ node-id 1; address 10.0.0.9:7999; }} }}\n"
        )
    };
    for (disk, why) in [
        ("disk /var/lib/volumes/web;", "is also used by resource 'other'"),
        ("disk /root/other; disk { resync-after web/0; }", "'other' refers to 'web'"),
    ] {
        site.0.write("bob", "/etc/drbd.d/other.res", &resource("other", disk)).unwrap();
        site.refused("volume delete web --yes", why);
    }
    site.run("bob", "rm /etc/drbd.d/other.res && mv /etc/drbd.d/web.res /root");
    site.0.write("bob", "/etc/drbd.d/web.res", &resource("web", "disk /var/lib/volumes/web.old;")).unwrap();
    for words in [
        "volume delete web --yes",
        "volume grow web 16M",
        "snapshots create web s",
        "volume move web bob dave",
    ] {
        site.refused(words, "bob: 'web' is a different volume");
    }
    site.run("bob", "{ echo 'global { usage-count no; }'; cat /root/web.res; } >/etc/drbd.d/web.res");
    assert_eq!(site.files("web"), before);

    site.run(
        "alice",
        "rm /var/lib/volumes/web && mkdir -p /etc/palisade/guests && echo 7 >/etc/palisade/guests/web.uid",
    );
    site.volume("delete web --yes");
    assert_eq!(site.run("alice", "ls /etc/palisade/guests"), "web.uid.old");
    assert_eq!(site.files("web"), ["bob:/etc/drbd.d/web.res"]);
    assert_eq!(site.run("bob", "grep -v '^#' /etc/drbd.d/web.res"), "global { usage-count no; }");
    site.run("bob", "test -e /var/lib/volumes/web.old");
}

const PODMAN: &str = r#"mkdir -p /etc/containers
printf '[engine]\nevents_logger="file"\nvolume_plugin_timeout=120\n[engine.volume_plugins]\npalisade="/run/docker/plugins/palisade.sock"\n' >/etc/containers/containers.conf
printf '[storage]\ndriver="vfs"\nrunroot="/run/containers/storage"\ngraphroot="/var/lib/containers/storage"\n' >/etc/containers/storage.conf
systemctl start palisade-volumes.socket"#;

fn containers(site: &PoolServers) {
    for node in ["alice", "bob"] {
        site.run(node, PODMAN);
    }
    site.volume(&format!("create plain {THREE}"));
    site.run(
        "alice",
        "podman volume create --driver palisade -o size=8M -o on-remove=delete -o on=alice,bob data",
    );
    site.run("alice", "podman volume create --driver palisade -o size=8M -o on=alice,bob usual");
    let before = [site.files("plain"), site.files("data")];
    let prune = |node| site.run(node, "podman volume reload && podman volume prune -f");
    prune("bob");
    site.run("bob", "for name in plain data; do podman volume create --driver palisade $name; done");
    prune("alice");
    assert_eq!([site.files("plain"), site.files("data")], before);
    prune("bob");
    assert_eq!([site.files("plain"), site.files("data")], [before[0].clone(), Vec::new()]);
    site.run("bob", "test -e /var/lib/volumes/usual");

    let create = "podman volume create --driver palisade -o size=8M -o on-remove=delete";
    site.run("bob", &format!("{create} -o on=alice,charlie far 2>&1 | grep 'could not use'"));
    site.run("alice", &format!("{create} -o on=alice,bob data"));
    // The engine gives up on a removal, and then uses the volume again.
    let call = |name: &str| {
        let socket = "--unix-socket /run/docker/plugins/palisade.sock";
        format!(r#"curl -s {socket} http://localhost/VolumeDriver.{name} -d '{{"Name": "data", "ID": "x"}}'"#)
    };
    let signal = |name: &str| format!("systemctl kill --kill-whom=main -s {name} palisade-manager");
    site.run("alice", &format!("{} && ! {} -m 2", signal("STOP"), call("Remove")));
    let mounted = site.run("alice", &format!("{}; {}", call("Mount"), signal("CONT")));
    assert!(mounted.contains("may still be being removed"), "{mounted}");
    until("the removal", || site.files("data").is_empty());

    site.run(
        "alice",
        &format!("palisade job wait {} && podman volume reload", job_of(&site.0, "alice", "delete")),
    );
    // Two engines do the same at once.
    for line in [format!("{create} -o on=alice,bob twice"), "podman volume rm twice".to_owned()] {
        std::thread::scope(|scope| {
            scope.spawn(|| site.run("alice", &line));
            site.run("bob", &line);
        });
    }
    assert!(site.files("twice").is_empty());

    site.run("alice", &format!("{create} -o on=alice,bob guarded"));
    site.run("bob", "sed -i '/Created by a container/d' /etc/drbd.d/guarded.res");
    site.run("alice", "podman volume rm guarded && test -e /var/lib/volumes/guarded");
}

#[test]
fn a_registration_or_protection_outlasts_a_restore_and_a_move_of_its_node() {
    let site = PoolServers::new();
    for node in ["alice", "bob"] {
        site.run(node, PODMAN);
    }
    for name in ["restored", "moved"] {
        site.run(
            "alice",
            &format!(
                "podman volume create --driver palisade -o size=8M -o on-remove=delete -o on=alice,bob {name}"
            ),
        );
        site.run("bob", &format!("podman volume create --driver palisade {name}"));
    }
    site.run("bob", "rm /var/lib/palisade/container-volumes/restored");
    assert!(site.volume("move moved bob dave").contains("podman volume reload"));
    site.run(
        "alice",
        "podman volume create --driver palisade -o size=8M -o on-remove=delete -o on=alice,bob guarded",
    );
    site.run("bob", "sed -i '/Created by a container/d' /etc/drbd.d/guarded.res");
    site.volume("move guarded bob dave");
    let before = ["restored", "moved", "guarded"].map(|name| site.files(name));
    site.run("alice", "podman volume prune -f");
    assert_eq!(["restored", "moved", "guarded"].map(|name| site.files(name)), before);

    site.run("bob", "podman volume rm restored");
    site.volume("delete moved --yes");
    assert!(site.files("restored").is_empty() && site.files("moved").is_empty());
}

fn certificates(site: &PoolServers) {
    let init = "cluster tls init --ssh";
    site.run("bob", "mkdir -p /etc/tlshd.d");
    site.keeps("bob", "/etc/tlshd.d/ca.crt", init);
    site.keeps("bob", "/etc/tlshd.d/tls.key.next", init);
    let nfs = "[authenticate.client]\nx509.crl=/etc/tlshd.d/crl\nx509.truststore=/root/nfs.pem\n";
    site.0.write("bob", "/etc/tlshd.conf", nfs).unwrap();
    site.keeps("bob", "/root/nfs.pem", init);
    site.run("alice", "mkdir -p /etc/palisade/tls && echo mine >/etc/palisade/tls/ca.crt");
    site.refused(init, "ca.crt already exists");
    site.run("alice", "rm /etc/palisade/tls/ca.crt && palisade cluster tls init --ssh");
    site.run("bob", "echo '# another authority' >>/etc/tlshd.d/ca.crt");
    for name in ["../x", ".", "''"] {
        site.refused(&format!("cluster tls renew --on {name}"), "invalid node name");
    }
    site.run("alice", "palisade cluster tls renew --ssh");
    site.run("bob", "grep -x x509.crl=/etc/tlshd.d/crl /etc/tlshd.conf && grep another /etc/tlshd.d/ca.crt");
    assert_eq!(site.run("bob", "cd /etc/tlshd.d; stat -c %a tls.crt ca.crt tls.key | xargs"), "644 644 600");
}

#[test]
fn the_remains_of_a_move_do_no_harm() {
    let _turn = Turn::take().unwrap();
    let site = PoolServers::new();
    site.volume(&format!("create web {THREE}"));
    site.refused("volume create minor-100 --size 8M --on alice,bob", "as a minor number");
    assert!(site.volume("delete typo --yes --on alice,bob").contains("nothing was removed"));
    // From a node with the volume and from one without, --on deletes neither more nor less than it names.
    for node in ["alice", "dave"] {
        let said = site.run(node, "! palisade volume delete web --yes --on bob 2>&1");
        assert!(said.contains("is also on alice, charlie; nothing was removed"), "{node}: {said}");
        site.run("bob", "palisade drbdadm status web");
    }

    site.run("bob", "palisade drbdadm disconnect web:alice");
    for command in ["grow web 12M", "move web bob dave"] {
        site.refused(&format!("volume {command}"), "'web' is not connected to");
    }
    site.run("bob", "palisade drbdadm connect web:alice");
    until("the connection", || shell(&site.0, "alice", "palisade explain web").success);

    // dave connects to alice and not to bob, so the move is undone.
    site.run("dave", "for way in 'INPUT -s' 'OUTPUT -d'; do iptables -A $way 10.43.70.12 -j DROP; done");
    let line = "until cp /var/lib/palisade/volumes/web.json /root/note; do sleep 0.1; done 2>/dev/null";
    let mut copying = site.0.begin("dave", &["sh", "-c", line]).unwrap();
    site.refused("volume move web bob dave", "not connected to bob");
    copying.wait().unwrap();
    site.run("dave", "iptables -F");
    site.volume("grow web 12M");

    // The same note, from an earlier volume of this name.
    let other = "sed 's/# Identity: /&old/' /root/note >/var/lib/palisade/volumes/web.json";
    site.run("dave", other);
    site.refused("volume move web bob dave", "palisade volume delete web --on dave");
    site.run("dave", "palisade volume delete web --on dave --yes");
    site.run("bob", "palisade drbdadm status web");

    // The note remains if dave is down meanwhile.
    site.run("dave", "cp /root/note /var/lib/palisade/volumes/web.json && palisade volume delete web --yes");
    site.run("dave", "test ! -e /var/lib/palisade/volumes/web.json");
    site.run("alice", "palisade explain web && test -f /var/lib/volumes/web");

    site.run("bob", "palisade drbdadm detach web && rm /var/lib/volumes/web");
    assert!(site.volume("move web bob dave").contains("bob: /var/lib/volumes/web is missing"));
    site.run("dave", "palisade drbdadm dstate web | grep ^UpToDate");
}
