//! `/dev/drbdN` of a real engine under the tools: what scripts count on when a command has ended. Needs root, FUSE and
//! loop devices.

use std::fs::File;
use std::path::PathBuf;
use std::process::{Child, Command, Output, Stdio};

use palisade_testing::{engine_beside, mount_namespace};
use tempfile::TempDir;

const PALISADE: &str = env!("CARGO_BIN_EXE_palisade");
const MIB: u64 = 1 << 20;

/// One node with one volume, Primary, in a mount namespace of its own: nobody else holds what is mounted.
struct Fixture {
    dir: TempDir,
    mounts: Child,
    resource: String,
    minor: u32,
}

impl Fixture {
    /// `number` tells the tests of this file apart.
    fn new(number: u32) -> Self {
        let mounts = mount_namespace("true");
        let minor = 500_000 + std::process::id() % 50_000 * 8 + number;
        let site =
            Self { dir: tempfile::tempdir().unwrap(), mounts, resource: format!("dev-{minor}"), minor };
        site.grow(64 * MIB);
        std::fs::create_dir(site.path("mnt")).unwrap();
        site.configure(&site.resource);
        for verb in ["create-md --force", "up", "primary --force"] {
            site.adm(verb, &site.resource);
        }
        site
    }

    fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    fn grow(&self, bytes: u64) {
        File::options().create(true).append(true).open(self.path("disk")).unwrap().set_len(bytes).unwrap();
    }

    fn configure(&self, resource: &str) {
        let (disk, minor) = (self.path("disk"), self.minor);
        let volume = format!("device minor {minor}; disk {}; meta-disk internal;\n", disk.display());
        self.configure_volumes(resource, &volume);
    }

    fn configure_volumes(&self, resource: &str, volumes: &str) {
        let text = format!(
            "global {{ usage-count no; disable-ip-verification; }}\n\
             resource {resource} {{ {volumes}\
             on alpha {{ node-id 0; address 127.0.0.1:7788; }} }}\n"
        );
        std::fs::write(self.path("drbd.conf"), text).unwrap();
    }

    /// Adds volume 1, and returns its minor.
    fn add_volume(&self) -> u32 {
        // Below the minors of all sites.
        let second = self.minor - 400_000;
        let volume = |number: u32, disk: &str, minor: u32| {
            let disk = self.path(disk);
            format!(
                "volume {number} {{ device minor {minor}; disk {}; meta-disk internal; }}\n",
                disk.display()
            )
        };
        let volumes = volume(0, "disk", self.minor) + &volume(1, "second", second);
        File::create(self.path("second")).unwrap().set_len(64 * MIB).unwrap();
        self.configure_volumes(&self.resource, &volumes);
        self.adm("create-md --force", &format!("{}/1", self.resource));
        for verb in ["adjust", "primary --force"] {
            self.adm(verb, &self.resource);
        }
        second
    }

    /// Runs a line where the file system is mounted; `DEV` and `MNT` stand for the device and its place.
    fn run(&self, line: &str) -> Output {
        let line = line
            .replace("DEV", &format!("/dev/drbd{}", self.minor))
            .replace("MNT", self.path("mnt").to_str().unwrap());
        let mut command = Command::new("nsenter");
        command
            .arg(format!("--mount=/proc/{}/ns/mnt", self.mounts.id()))
            .args(line.split(' '))
            .env("PALISADE_RUNTIME_DIR", self.path("run"))
            .env("PALISADE_STATE_DIR", self.path("state"))
            .env("PALISADE_CONFIG", self.path("palisade.toml"))
            .env("PALISADED", engine_beside(PALISADE))
            .env("__DRBD_NODE__", "alpha")
            .stdin(Stdio::null());
        command.output().unwrap()
    }

    fn ok(&self, line: &str) -> String {
        let output = self.run(line);
        assert!(output.status.success(), "{line}: {output:?}");
        String::from_utf8(output.stdout).unwrap()
    }

    fn adm(&self, verb: &str, resource: &str) -> String {
        let conf = self.path("drbd.conf");
        self.ok(&format!("{PALISADE} drbdadm -c {} {verb} {resource}", conf.display()))
    }

    fn setup(&self, verb: &str) -> String {
        self.ok(&format!("{PALISADE} drbdsetup {verb}"))
    }

    fn bytes(&self) -> u64 {
        self.ok("blockdev --getsize64 DEV").trim().parse().unwrap()
    }

    fn mount(&self) {
        self.ok("mkfs.ext4 -q DEV");
        self.ok("mount DEV MNT");
    }

    fn is_frozen(&self) -> bool {
        let thawed = self.run("fsfreeze --freeze MNT").status.success();
        if thawed {
            self.ok("fsfreeze --unfreeze MNT");
        }
        !thawed
    }
}

impl Drop for Fixture {
    fn drop(&mut self) {
        // Of a test that failed; what is down is no error.
        let resume = format!("{PALISADE} drbdsetup resume-io {}", self.minor);
        let down = format!("{PALISADE} drbdsetup down all");
        for line in [resume.as_str(), "fsfreeze --unfreeze MNT", "umount MNT", &down] {
            let _ = self.run(line);
        }
        let _ = self.mounts.kill();
        let _ = self.mounts.wait();
    }
}

#[test]
fn a_resize_has_ended_when_its_command_ends() {
    let site = Fixture::new(0);
    let small = site.bytes();
    site.grow(96 * MIB);
    site.adm("resize", &site.resource);
    let larger = site.bytes();
    assert!(larger > small + 31 * MIB, "{small}, {larger}");
    site.mount();
    site.grow(128 * MIB);
    site.adm("resize", &site.resource);
    assert!(site.bytes() > larger + 31 * MIB, "a mounted device");
}

#[test]
fn a_volume_that_has_nothing_to_grow_does_not_keep_the_others_from_it() {
    let site = Fixture::new(3);
    let second = site.add_volume();
    let bytes = || site.ok(&format!("blockdev --getsize64 /dev/drbd{second}")).trim().parse::<u64>().unwrap();
    let small = bytes();
    File::options().write(true).open(site.path("second")).unwrap().set_len(96 * MIB).unwrap();
    site.adm("resize", &site.resource);
    assert!(bytes() > small + 31 * MIB, "{small}, {}", bytes());
}

#[test]
fn a_file_system_is_frozen_as_long_as_the_io_below_it() {
    let site = Fixture::new(1);
    site.mount();
    let suspend = format!("suspend-io {} --bdev-freeze", site.minor);
    site.setup(&suspend);
    assert!(site.is_frozen());
    // Scripts repeat commands; who resumes once has everything back.
    site.setup(&suspend);
    assert!(site.is_frozen());
    site.setup(&format!("resume-io {}", site.minor));
    assert!(!site.is_frozen());
    site.ok("dd if=/dev/zero of=MNT/file bs=4k count=1 conv=fsync");

    // Freezing writes, which would wait for ever now.
    site.setup(&format!("suspend-io {}", site.minor));
    let refused = site.run(&format!("{PALISADE} drbdsetup {suspend}"));
    let told = String::from_utf8(refused.stderr).unwrap();
    assert!(told.contains("is already suspended; run resume-io first"), "{told}");
    site.setup(&format!("resume-io {}", site.minor));
    assert!(!site.is_frozen());
}

#[test]
fn a_renamed_resource_goes_down_and_up_by_its_new_name() {
    let site = Fixture::new(2);
    site.mount();
    let new = format!("{}-new", site.resource);
    site.setup(&format!("rename-resource {} {new}", site.resource));
    site.configure(&new);
    assert_eq!(site.adm("role", &new), "Primary\n");
    assert_eq!(site.adm("-d adjust", &new), "", "the running resource is what is configured");
    site.ok("dd if=/dev/zero of=MNT/file bs=4k count=1 conv=fsync");
    site.ok("umount MNT");
    site.adm("down", &new);
    let note = site.path("run").join(format!("minor-{}", site.minor));
    assert!(std::fs::symlink_metadata(note).is_err(), "nobody has the minor any more");
    site.adm("up", &new);
    site.adm("primary", &new);
    site.ok("mount DEV MNT");
    site.ok("test -s MNT/file");
}

#[test]
fn a_view_is_mounted_with_the_old_files_and_its_checkpoint_survives_a_restart() {
    let site = Fixture::new(4);
    let second = site.add_volume();
    let view = |line: &str| format!("{PALISADE} snapshots view {}", line.replace("RES", &site.resource));
    let json = |line: &str| serde_json::from_str::<serde_json::Value>(&site.ok(&view(line))).unwrap();
    let error = |line: &str| {
        let output = site.run(&view(line));
        assert_eq!(output.status.code(), Some(1), "{line}: {output:?}");
        String::from_utf8(output.stderr).unwrap()
    };
    site.mount();
    site.ok("mkdir MNT/old");
    site.ok("sync -f MNT");
    assert!(error("create RES v --dir MNT").contains("is on volume 0 itself"));
    assert!(error("create RES v --max-size much").contains("invalid size 'much'"));
    assert!(error("create other v").contains("no engine is running for resource 'other'"));

    let created = json("create RES v --checkpoint c --json");
    let device = created["volumes"][0]["device"].as_str().unwrap();
    assert_eq!(created["volumes"][1]["device"], format!("/dev/drbd/views/{second}/v"));
    site.ok("mv MNT/old MNT/new");
    site.ok("umount MNT");
    site.ok(&format!("mount -o ro,noload {device} MNT"));
    assert_eq!(site.ok("ls MNT"), "lost+found\nold\n");
    assert!(error("delete RES v").contains("mounted on"));
    assert!(site.ok(&view("list")).contains(device));
    site.ok("umount MNT");
    let open = File::open(format!("/dev/drbd/views/{second}/v")).unwrap();
    assert!(error("delete RES v").contains("held open by"));
    site.ok(&format!("test -b {device}"));
    drop(open);
    site.ok(&view("delete RES v"));

    for verb in ["down", "up"] {
        site.adm(verb, &site.resource);
    }
    let created = json("create RES v --since c --no-device --json");
    let volumes = &created["volumes"];
    assert!((1..32 * MIB).contains(&volumes[0]["changed"].as_u64().unwrap()), "{created}");
    assert!(volumes[1]["changed"] == 0 && volumes[1]["device"].is_null(), "{created}");
    site.ok(&view("forget RES c"));
    assert_eq!(json("list RES --json"), serde_json::json!({ "views": [created], "checkpoints": [] }));
}
