//! What LINSTOR's satellite does, in its order, on the life of a few volumes. The satellite itself is a program that
//! sleeps: its calls run beside it, where the package `palisade-linstor` starts it.

#![allow(clippy::unwrap_used)]

use crate::servers::shell;
use palisade_ocf_tests::{Lab, Ran, Turn, must, staged, top};
use palisade_testing::Wait;
use std::fmt::Write;
use std::time::Duration;

const WAIT: Wait = Wait::every_ms(Duration::from_secs(60), 100);

const NODES: [&str; 3] = ["alice", "bob", "charlie"];

/// As LINSTOR's package has it.
const UNIT: &str = "\
[Service]
ExecStart=/usr/share/linstor-server/bin/Satellite --logs=/var/log/linstor-satellite --config-directory=/etc/linstor
PrivateTmp=yes
";

/// The generation from which all replicas of a new volume start.
const DAY_0: &str = "8DB02AAFD615F7E0";

/// One volume, as the controller has it.
struct Volume {
    name: &'static str,
    minor: u32,
    port: u16,
    disk: &'static str,
    quorum: &'static str,
    /// Lines of its section `disk`.
    options: &'static str,
    /// By node: whether it has a disk, or nothing of the volume.
    nodes: [Option<bool>; 3],
}

impl Volume {
    /// The file that the satellite of a node writes: only its own disk is known to it.
    fn file(&self, own: usize) -> String {
        let Self { name, minor, port, disk, quorum, options, nodes } = self;
        // On a busy machine it can take longer than the default of two seconds to see that mkfs has let a device go.
        let mut text = format!(
            "resource \"{name}\" {{\n  options {{ on-no-quorum io-error; quorum {quorum}; auto-promote-timeout 100; }}\n  \
             net {{ cram-hmac-alg sha1; shared-secret \"of this test\"; verify-alg \"sha512\"; }}\n"
        );
        let there = |id: &usize| nodes[*id].is_some();
        for id in (0..3).filter(there) {
            let disk = match nodes[id] {
                Some(true) if id == own => disk,
                Some(true) => "/dev/drbd/this/is/not/used",
                _ => "none",
            };
            writeln!(
                text,
                "  on \"{}\" {{\n    volume 0 {{\n      disk {disk};\n      \
                 disk {{ discard-zeroes-if-aligned yes; rs-discard-granularity 65536; {options} }}\n      \
                 meta-disk internal;\n      device minor {minor};\n    }}\n    node-id {id};\n  }}",
                NODES[id]
            )
            .unwrap();
        }
        // Two nodes without a disk are not connected.
        let met = |id: &usize| *id != own && (nodes[own] == Some(true) || nodes[*id] == Some(true));
        for id in (0..3).filter(there).filter(met) {
            writeln!(text, "  connection {{").unwrap();
            for id in [own, id] {
                writeln!(text, "    host \"{}\" address ipv4 10.43.71.1{}:{port};", NODES[id], id + 1)
                    .unwrap();
            }
            writeln!(text, "  }}").unwrap();
        }
        text + "}\n"
    }
}

/// Three servers with the satellite of the package.
struct Satellites {
    lab: Lab,
}

impl Satellites {
    fn start() -> Self {
        let stage = staged().unwrap();
        let usr = stage.join("usr").display().to_string();
        let package = tempfile::tempdir().unwrap();
        let into = format!("DESTDIR={}", package.path().display());
        must(&["make", "-C", &top().display().to_string(), "install-linstor", &into, "PREFIX=/usr"]).unwrap();
        let mut options: Vec<String> =
            ["--no-cluster", "--init", "systemd", "--disks", "2", "--disk-size", "256M"]
                .map(String::from)
                .into();
        for tool in ["drbdadm", "drbdsetup", "drbdmeta"] {
            options.extend(["--bind".into(), format!("{usr}/sbin/palisade:/usr/sbin/{tool}:ro")]);
        }
        for unit in ["palisaded@.service", "palisade@.target"] {
            let unit = format!("lib/systemd/system/{unit}");
            options.extend(["--bind".into(), format!("{usr}/{unit}:/usr/{unit}:ro")]);
        }
        let options: Vec<&str> = options.iter().map(String::as_str).collect();
        let satellites = Self { lab: Lab::up(3, &stage, &options).unwrap() };
        let drop_in = "linstor-satellite.service.d/10-palisade.conf";
        let drop_in_text =
            std::fs::read_to_string(package.path().join("usr/lib/systemd/system").join(drop_in)).unwrap();
        for node in NODES {
            let lab = &satellites.lab;
            let shell = |line: &str| lab.must_on(node, &["sh", "-c", line]).unwrap();
            shell(
                "mkdir -p /etc/drbd.d /var/lib/linstor.d /usr/share/linstor-server/bin \
                 /etc/systemd/system/linstor-satellite.service.d",
            );
            let files = [
                ("/etc/drbd.conf", "include \"drbd.d/*.res\";\n"),
                ("/etc/drbd.d/linstor-resources.res", "include \"/var/lib/linstor.d/*.res\";\n"),
                ("/usr/share/linstor-server/bin/Satellite", "#!/bin/sh\nexec sleep infinity\n"),
                ("/etc/systemd/system/linstor-satellite.service", UNIT),
                (&format!("/etc/systemd/system/{drop_in}"), &drop_in_text),
            ];
            for (path, text) in files {
                lab.write(node, path, text).unwrap();
            }
            shell("chmod +x /usr/share/linstor-server/bin/Satellite");
            WAIT.until("systemd", || satellites.shell(node, "systemctl is-active basic.target").success);
            shell("systemctl daemon-reload && systemctl start linstor-satellite");
            WAIT.until("the satellite", || satellites.call(node, "test -e /proc/drbd").success);
        }
        satellites
    }

    fn shell(&self, node: &str, line: &str) -> Ran {
        shell(&self.lab, node, line)
    }

    /// Runs a line where the satellite runs.
    fn call(&self, node: &str, line: &str) -> Ran {
        let inside = "exec nsenter --mount --target $(systemctl show --value -p MainPID linstor-satellite) sh -c \"$1\"";
        self.lab.on(node, &["sh", "-c", inside, "call", line], "").unwrap()
    }

    /// A call that has to succeed.
    fn ok(&self, node: &str, line: &str) -> String {
        let ran = self.call(node, line);
        assert!(ran.success, "{node}: {line}: {}{}", ran.out, ran.err);
        ran.out
    }

    /// Writes the file of a volume, and has drbdadm do what it says. Afterwards nothing is left to do.
    fn adjust(&self, id: usize, volume: &Volume) {
        let (node, name) = (NODES[id], volume.name);
        self.lab.write(node, &format!("/var/lib/linstor.d/{name}.res"), &volume.file(id)).unwrap();
        self.ok(node, &format!("drbdadm -vvv adjust {name}"));
        self.ok(node, &format!("udevadm info -q symlink /dev/drbd{}", volume.minor));
        let left = self.ok(node, "drbdadm sh-list-adjustable all");
        assert!(!left.contains(name), "{node}: left to adjust: {left}");
    }

    /// Metadata of a new replica: all that ever come start from the same generation.
    fn new_disk(&self, id: usize, volume: &Volume, is_first: bool) {
        let Volume { name, minor, disk, .. } = volume;
        self.lab.write(NODES[id], &format!("/var/lib/linstor.d/{name}.res"), &volume.file(id)).unwrap();
        self.ok(NODES[id], &format!("drbdadm -vvv --max-peers 7 -- --force create-md {name}/0"));
        let (own, peer) = if is_first {
            (format!("C71BF5F28E21597E:{DAY_0}:::1:1"), format!(":{DAY_0}::::"))
        } else {
            (format!("{DAY_0}::::1:1"), format!(":{DAY_0}:::::"))
        };
        let set = format!("drbdmeta --force --node-id $n {minor} v09 {disk} internal set-gi");
        let line = format!(
            "for n in $(seq 0 31); do [ $n = {id} ] && g={own} || g={peer}; {set} $g >/dev/null || exit 1; done"
        );
        self.ok(NODES[id], &line);
    }

    /// Waits until the status of a volume has some words.
    fn shows(&self, node: &str, name: &str, words: &str) {
        WAIT.until(words, || self.ok(node, &format!("drbdsetup status {name} --verbose")).contains(words));
    }

    /// KiB that a node got from all peers of a volume since it is connected to them.
    fn received(&self, node: &str, name: &str) -> u64 {
        let status = self.ok(node, &format!("drbdsetup status {name} --verbose --statistics"));
        status.split_whitespace().filter_map(|word| word.strip_prefix("received:")?.parse::<u64>().ok()).sum()
    }
}

#[test]
fn a_volume_lives_as_linstor_wants_it() {
    let _turn = Turn::take().unwrap();
    let all = Satellites::start();
    for node in NODES {
        assert!(all.ok(node, "drbdadm --version").contains("DRBD_KERNEL_VERSION_CODE=0x09"));
        all.ok(node, "drbdsetup status");
    }
    for kind in ["resource-options", "peer-device-options", "new-peer", "disk-options", "new-minor"] {
        assert!(all.ok("alice", &format!("drbdsetup xml-help {kind}")).contains("<option"), "{kind}");
    }

    // Two replicas and a tiebreaker, which is started first.
    let mut web = Volume {
        name: "web",
        minor: 1000,
        port: 7000,
        disk: "/dev/vdb",
        quorum: "majority",
        options: "",
        nodes: [Some(true), Some(true), Some(false)],
    };
    all.lab.write("charlie", "/var/lib/linstor.d/web.res", &web.file(2)).unwrap();
    let own = "/var/lib/linstor.d/web.res";
    all.ok("charlie", &format!("drbdadm --config-to-test {own} --config-to-exclude {own} sh-nop"));
    all.adjust(2, &web);
    for id in [0, 1] {
        all.new_disk(id, &web, true);
        all.adjust(id, &web);
    }
    all.shows("alice", "web", "peer-disk:UpToDate");
    all.shows("bob", "web", "peer-disk:UpToDate");
    assert!(all.received("alice", "web") + all.received("bob", "web") <= 64, "new disks are not resynced");
    all.ok("alice", "mkfs.ext4 -q /dev/drbd1000 && mkdir -p /srv/web && mount /dev/drbd1000 /srv/web");

    // A snapshot is taken while all nodes hold the writes back.
    for node in NODES {
        all.ok(node, "drbdadm suspend-io web");
    }
    for node in NODES {
        all.ok(node, "drbdadm resume-io web");
    }
    all.ok("alice", "timeout 20 sh -c 'echo 1 >/srv/web/file && sync'");

    // The tiebreaker gets a disk and gives it up.
    web.nodes[2] = Some(true);
    all.adjust(0, &web);
    all.adjust(1, &web);
    all.new_disk(2, &web, false);
    all.adjust(2, &web);
    all.shows("charlie", "web", "\n  volume:0 minor:1000 disk:UpToDate");
    all.ok("charlie", "drbdsetup detach 1000 --diskless");
    web.nodes[2] = Some(false);
    [2, 0, 1].into_iter().for_each(|id| all.adjust(id, &web));

    // Growing: the satellite reads the size where the kernel's DRBD has it.
    for node in NODES {
        let size = all.ok(node, "cat /sys/block/drbd1000/size");
        assert_eq!(size, all.ok(node, "blockdev --getsz /dev/drbd1000"));
    }
    assert!(all.ok("alice", "ls /sys/block").contains("drbd1000"));
    all.ok("alice", "drbdsetup wait-connect-resource --wait-after-sb=yes --wfc-timeout=10 web");
    all.ok("alice", "drbdadm -vvv -- --assume-clean resize web/0");

    // The node that serves it loses its power. Another one mounts it, and the satellite there goes on.
    all.lab.power_cut("alice").unwrap();
    WAIT.until("the file system elsewhere", || all.call("bob", "mount /dev/drbd1000 /mnt").success);
    assert_eq!(all.ok("bob", "cat /mnt/file"), "1\n");
    web.nodes[0] = None;
    all.ok("bob", "drbdsetup del-peer web 0 && drbdsetup forget-peer web 0");
    all.ok("charlie", "drbdsetup del-peer web 0 && drbdsetup forget-peer web 0");
    all.adjust(1, &web);
    all.adjust(2, &web);
    all.ok("bob", "echo 2 >/mnt/file && sync && umount /mnt");

    // The event for which the satellite waits before it removes the disk.
    all.ok("bob", "drbdsetup events2 all >/tmp/events 2>&1 & echo $! >/tmp/pid");
    WAIT.until("events", || all.ok("bob", "cat /tmp/events").contains("exists -"));
    all.ok("bob", "drbdsetup down web && rm /var/lib/linstor.d/web.res");
    WAIT.until("its end", || all.ok("bob", "cat /tmp/events").contains("destroy resource name:web"));
    all.ok("bob", "kill $(cat /tmp/pid)");
}

#[test]
fn volumes_change_while_they_run() {
    let _turn = Turn::take().unwrap();
    let all = Satellites::start();
    // A pod starts on a node that has nothing of the volume, and mounts it at once.
    let mut pod = Volume {
        name: "pod",
        minor: 1001,
        port: 7001,
        disk: "/dev/vdb",
        quorum: "off",
        options: "",
        nodes: [Some(true), Some(true), None],
    };
    for id in [0, 1] {
        all.new_disk(id, &pod, true);
        all.adjust(id, &pod);
    }
    all.shows("alice", "pod", "peer-disk:UpToDate");
    all.ok("bob", "mkfs.ext4 -q /dev/drbd1001");
    pod.quorum = "majority";
    // It goes, and comes back.
    for line in ["echo 1 >/mnt/file", "test -s /mnt/file"] {
        pod.nodes[2] = Some(false);
        [2, 0, 1].into_iter().for_each(|id| all.adjust(id, &pod));
        all.ok("charlie", &format!("mount /dev/drbd1001 /mnt && {line} && umount /mnt"));
        all.shows("alice", "pod", "peer-client:yes");
        all.ok("charlie", "drbdsetup down pod && rm /var/lib/linstor.d/pod.res");
        pod.nodes[2] = None;
        [0, 1].into_iter().for_each(|id| all.adjust(id, &pod));
    }

    // A replica is added to a volume of one: it gets what was written since the beginning.
    let mut log = Volume { name: "log", minor: 1002, port: 7002, disk: "/dev/vdc", quorum: "off", ..pod };
    log.nodes = [Some(true), None, None];
    all.new_disk(0, &log, true);
    all.adjust(0, &log);
    all.ok("alice", "dd if=/dev/urandom of=/dev/drbd1002 bs=4k count=10 oflag=direct status=none");
    log.nodes[1] = Some(true);
    all.adjust(0, &log);
    all.new_disk(1, &log, false);
    all.adjust(1, &log);
    all.shows("alice", "log", "peer-disk:UpToDate");
    let received = all.received("bob", "log");
    assert!((40..=1024).contains(&received), "{received} KiB");

    // An option that waits for the next attach, and one that the engine does not have.
    for options in ["al-extents 6007;", "disk-timeout 300;"] {
        log.options = options;
        all.adjust(0, &log);
    }
    all.ok("alice", "drbdsetup status -vvv && drbdsetup events2 all --now");
}
