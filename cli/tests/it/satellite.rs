//! The tools as a program calls them that writes the files of resources and runs `drbdadm adjust` again and again, on real
//! engines: two nodes of this machine that talk through loopback addresses. Needs root and qemu-io.

use std::fs::File;
use std::os::unix::process::ExitStatusExt;
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use palisade_testing::{engine_beside, mount_namespace};
use tempfile::TempDir;

const PALISADE: &str = env!("CARGO_BIN_EXE_palisade");
const NODES: [&str; 2] = ["alpha", "beta"];
const TIMEOUT: Duration = Duration::from_secs(120);

/// Two nodes with a disk each. Every node has a directory of its own for what runs.
struct Fixture {
    dir: TempDir,
    engine: PathBuf,
    /// The first three bytes of the addresses.
    network: String,
    /// A mount namespace in which the disk of the first node is in a small pool.
    pool: Option<Child>,
}

/// Exit status, standard output, standard error.
type Output = (i32, String, String);

impl Fixture {
    /// `number` tells the tests of this file apart.
    fn new(number: u8) -> Self {
        let pid = std::process::id();
        let site = Self {
            dir: tempfile::tempdir().unwrap(),
            engine: engine_beside(PALISADE),
            network: format!("127.{}.{}", pid % 250 + 1, (pid / 250 + u32::from(number) * 41) % 250 + 1),
            pool: None,
        };
        for node in NODES {
            std::fs::create_dir(site.path(node)).unwrap();
            File::create(site.path(node).join("disk")).unwrap().set_len(16 << 20).unwrap();
        }
        site
    }

    /// The disk of the first node lies in a pool with room for a part of it.
    fn in_pool(number: u8, mib: u32) -> Self {
        let mut site = Self::new(number);
        let disk = site.path("alpha").join("disk");
        let pool = site.path("alpha").join("pool");
        std::fs::create_dir(&pool).unwrap();
        let script =
            format!("mount -t tmpfs -o size={mib}m pool {0} && truncate -s 16M {0}/disk", pool.display());
        let child = mount_namespace(&script);
        std::fs::remove_file(&disk).unwrap();
        std::os::unix::fs::symlink("pool/disk", &disk).unwrap();
        site.pool = Some(child);
        site
    }

    /// Gives the pool another size.
    fn grow_pool(&self, mib: u32) {
        let pool = self.path("alpha").join("pool");
        let size = format!("remount,size={mib}m");
        let mut command = self.enter("alpha", "mount");
        assert!(command.args(["-o", &size]).arg(pool).status().unwrap().success());
    }

    /// Both replicas, connected and equal.
    fn up(number: u8) -> Self {
        Self::new(number).connected()
    }

    fn connected(self) -> Self {
        let site = self;
        site.configure("");
        for node in NODES {
            site.ok(node, "drbdadm create-md --force r0");
            site.ok(node, "drbdadm up r0");
        }
        site.becomes("alpha", "drbdadm cstate r0", "Connected\n");
        site.ok("alpha", "drbdsetup new-current-uuid --clear-bitmap 1");
        site.becomes("beta", "drbdadm dstate r0", "UpToDate/UpToDate\n");
        site
    }

    fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    /// The file of the resource on both nodes, with further statements.
    fn configure(&self, more: &str) {
        for node in NODES {
            let disk = self.path(node).join("disk");
            let host = |name: &str, id: u8| {
                format!("on {name} {{ node-id {id}; address {}.{}:7788; }}\n", self.network, id + 1)
            };
            let text = format!(
                "global {{ usage-count no; disable-ip-verification; }}\n\
                 common {{ net {{ connect-int 1; }} }}\n\
                 resource r0 {{ device minor 1; disk {}; meta-disk internal;\n{more}\n{}{} }}\n",
                disk.display(),
                host("alpha", 0),
                host("beta", 1),
            );
            std::fs::write(self.path(node).join("drbd.conf"), text).unwrap();
        }
    }

    /// A program where the disks of the node are.
    fn enter(&self, node: &str, program: &str) -> Command {
        let Some(pool) = self.pool.as_ref().filter(|_| node == "alpha") else { return Command::new(program) };
        let mut command = Command::new("nsenter");
        let home = self.path(node);
        let namespace = format!("--mount=/proc/{}/ns/mnt", pool.id());
        command.args([namespace, format!("--wd={}", home.display())]).arg(program);
        command
    }

    /// I/O of an application on a Primary: exit status and output of `qemu-io`.
    fn io(&self, node: &str, commands: &[&str]) -> (bool, String) {
        let socket = self.path(node).join("run/r0.0.nbd");
        let mut command = Command::new("qemu-io");
        command.args(["-f", "raw"]).args(commands.iter().flat_map(|command| ["-c", command]));
        let output = command.arg(format!("nbd+unix:///?socket={}", socket.display())).output().unwrap();
        let text = String::from_utf8_lossy(&output.stdout) + String::from_utf8_lossy(&output.stderr);
        (output.status.success() && !text.contains("rror") && !text.contains("failed"), text.into_owned())
    }

    fn command(&self, node: &str, line: &str) -> Command {
        let home = self.path(node);
        let mut command = self.enter(node, PALISADE);
        let mut words = line.split(' ');
        let tool = words.next().unwrap();
        command.arg(tool).current_dir(&home).stdin(Stdio::null());
        if tool == "drbdadm" {
            command.args(["-c", "drbd.conf"]);
        }
        command
            .args(words)
            .env("PALISADE_RUNTIME_DIR", home.join("run"))
            .env("PALISADE_STATE_DIR", home.join("state"))
            .env("PALISADE_CONFIG", home.join("palisade.toml"))
            .env("PALISADED", &self.engine)
            .env("PALISADE_DEVICE", "none")
            .env("__DRBD_NODE__", node);
        command
    }

    fn run(&self, node: &str, line: &str) -> Output {
        let output = self.command(node, line).output().unwrap();
        let text = |bytes| {
            let text = String::from_utf8(bytes).unwrap();
            let ours =
                |l: &&str| !l.trim().is_empty() && !l.contains("__DRBD_NODE__") && !l.contains("PRETENDING");
            text.lines().filter(ours).map(|line| format!("{line}\n")).collect()
        };
        (output.status.code().unwrap(), text(output.stdout), text(output.stderr))
    }

    fn ok(&self, node: &str, line: &str) -> String {
        let (code, out, err) = self.run(node, line);
        assert_eq!(code, 0, "{node}$ {line}\n{out}{err}");
        out
    }

    /// Waits until a command prints something.
    fn becomes(&self, node: &str, line: &str, wanted: &str) {
        let end = Instant::now() + TIMEOUT;
        loop {
            let out = self.run(node, line).1;
            if out == wanted {
                return;
            }
            assert!(Instant::now() < end, "{node}$ {line}\nwant {wanted}got {out}");
            std::thread::sleep(Duration::from_millis(30));
        }
    }

    /// Nothing is left to do for `adjust`.
    fn is_adjusted(&self, node: &str) {
        assert_eq!(self.run(node, "drbdadm -d adjust r0").1, "");
        assert_eq!(self.ok(node, "drbdadm sh-list-adjustable"), "");
    }
}

impl Drop for Fixture {
    fn drop(&mut self) {
        for node in NODES {
            let _ = self.run(node, "drbdsetup down all");
        }
        if let Some(pool) = &mut self.pool {
            let _ = pool.kill();
            let _ = pool.wait();
        }
    }
}

#[test]
fn what_the_engine_does_without_keeps_nothing_else_from_being_done() {
    let site = Fixture::up(0);
    site.configure(
        "disk { on-io-error pass_on; }\n\
         net { load-balance-paths yes; transport tcp; protocol A; sndbuf-size 1M; timeout 50; }\n\
         options { max-io-depth 4000; on-no-quorum io-error; }",
    );
    let (code, _, told) = site.run("alpha", "drbdadm adjust r0");
    assert_eq!(code, 0, "{told}");
    for option in ["load-balance-paths", "sndbuf-size"] {
        let line = told.lines().find(|line| line.contains(&format!("'{option}'")));
        assert!(line.is_some_and(|line| line.starts_with("r0: ")), "{option}: {told}");
    }
    let shown = site.ok("alpha", "drbdsetup show r0");
    for value in ["on-io-error", "pass_on", "protocol", "timeout", "on-no-quorum"] {
        assert!(shown.contains(value), "{value}: {shown}");
    }
    assert_eq!(site.ok("alpha", "drbdadm cstate r0"), "Connected\n", "nothing of it needs a new connection");
    site.is_adjusted("alpha");
    // So do low-level commands, and a resource that comes up.
    let (code, _, told) =
        site.run("alpha", "drbdsetup disk-options 1 --disk-barrier=yes --on-io-error=detach");
    assert!(code == 0 && told.contains("r0: ") && told.contains("'disk-barrier' with value 'yes'"), "{told}");
    assert!(!site.ok("alpha", "drbdsetup show r0").contains("pass_on"));
    site.ok("alpha", "drbdadm down r0");
    let (code, _, told) = site.run("alpha", "drbdadm up r0");
    assert!(code == 0 && told.contains("'load-balance-paths'"), "{told}");
    site.becomes("alpha", "drbdadm cstate r0", "Connected\n");
    site.is_adjusted("alpha");
}

#[test]
fn an_option_of_a_new_device_waits_for_it() {
    let site = Fixture::up(1);
    site.configure("disk { block-size 4096; on-io-error pass_on; }");
    let (code, _, told) = site.run("alpha", "drbdadm adjust r0");
    assert_eq!(code, 0, "{told}");
    assert!(told.contains("r0: volume 0: Option 'block-size' takes effect after"), "{told}");
    assert!(site.ok("alpha", "drbdsetup show r0").contains("pass_on"));
    site.is_adjusted("alpha");
    site.ok("alpha", "drbdadm down r0");
    assert_eq!(site.run("alpha", "drbdadm up r0").2, "");
    assert_eq!(site.run("alpha", "drbdadm adjust r0").2, "");
}

/// A connection that runs goes on as it is, and says so.
#[test]
fn encryption_begins_with_the_next_connection() {
    let site = Fixture::up(2);
    site.configure("net { tls yes; }");
    let (code, _, told) = site.run("alpha", "drbdadm adjust r0");
    assert!(
        code == 0 && told.contains("'tls' takes effect the next time the peer connects"),
        "{code} {told}"
    );
    site.is_adjusted("alpha");
    assert_eq!(site.ok("alpha", "drbdadm cstate r0"), "Connected\n");
    assert!(site.ok("alpha", "drbdsetup status r0 --verbose").contains("tls:no"));
    site.ok("alpha", "drbdadm disconnect r0");
    assert!(site.ok("alpha", "drbdsetup status r0").contains("tls:yes"));
}

#[test]
fn a_connection_is_not_made_in_another_way_than_configured() {
    let site = Fixture::up(2);
    for option in [
        "transport rdma;",
        "tls yes; load-balance-paths yes;",
        "cram-hmac-alg rot13; shared-secret x;",
        "cram-hmac-alg sha1;",
    ] {
        let name = option.split(' ').next().unwrap();
        site.configure(&format!("net {{ {option} }} disk {{ on-io-error pass_on; }}"));
        // Once more finds the same, and does nothing.
        for _ in 0..2 {
            let (code, _, told) = site.run("alpha", "drbdadm adjust r0");
            let line =
                told.lines().find(|line| line.starts_with("r0: the connection to beta is left unchanged: "));
            assert!(code == 1 && line.is_some_and(|line| line.contains(name)), "{code} {told}");
            site.is_adjusted("alpha");
        }
        assert_eq!(site.ok("alpha", "drbdadm cstate r0"), "Connected\n", "{option}");
        assert!(site.ok("alpha", "drbdsetup show r0").contains("pass_on"), "{option}");

        site.ok("alpha", "drbdadm down r0");
        let (code, _, told) = site.run("alpha", "drbdadm up r0");
        assert!(code == 1 && told.contains(name), "{code} {told}");
        assert_eq!(site.ok("alpha", "drbdadm cstate r0"), "StandAlone\n", "{option}");
        assert_eq!(site.ok("alpha", "drbdadm dstate r0"), "UpToDate/DUnknown\n", "{option}");
        let (code, _, told) = site.run("alpha", "drbdadm adjust r0");
        assert!(
            code == 1 && told.contains("r0: the connection to beta cannot be established: "),
            "{code} {told}"
        );
        site.is_adjusted("alpha");

        site.configure("");
        site.ok("alpha", "drbdadm adjust r0");
        site.becomes("alpha", "drbdadm cstate r0", "Connected\n");
        site.becomes("alpha", "drbdadm dstate r0", "UpToDate/UpToDate\n");
    }
}

#[test]
fn the_metadata_of_an_attached_volume_is_not_written_by_name() {
    let site = Fixture::up(3);
    let before = site.ok("alpha", "drbdadm get-gi r0:beta/0");
    for name in ["r0/0", "r0", "/dev/drbd/by-res/r0/0"] {
        let (code, _, told) =
            site.run("alpha", &format!("drbdmeta --force {name} v09 disk internal wipe-md"));
        assert!(code == 20 && told.contains(&format!("'{name}' is configured")), "{code} {told}");
    }
    assert_eq!(site.ok("alpha", "drbdadm get-gi r0:beta/0"), before);
    site.ok("alpha", "drbdadm down r0");
    site.ok("alpha", "drbdmeta --force r0/0 v09 disk internal wipe-md");
}

#[test]
fn a_resource_without_its_file_is_taken_down_by_name() {
    let site = Fixture::up(4);
    let file = site.path("alpha").join("drbd.conf");
    let configured = std::fs::read(&file).unwrap();
    std::fs::write(&file, "global { usage-count no; disable-ip-verification; }\n").unwrap();
    for line in ["drbdadm secondary r0", "drbdadm down r0"] {
        let (code, _, told) = site.run("alpha", line);
        assert!(code == 0 && told.contains("'r0' is not in the configuration"), "{line}: {code} {told}");
    }
    assert_eq!(site.ok("alpha", "drbdsetup status"), "# No currently configured DRBD found.\n");
    let (code, _, told) = site.run("alpha", "drbdadm down r0");
    assert!(code == 1 && told.contains("not defined in your config"), "{code} {told}");
    // Whoever does not know is told that it is down.
    site.ok("alpha", "drbdsetup down r0");

    std::fs::write(&file, configured).unwrap();
    site.ok("alpha", "drbdadm up r0");
    std::fs::remove_file(&file).unwrap();
    site.ok("alpha", "drbdsetup down r0");
    assert_eq!(site.ok("alpha", "drbdsetup status"), "# No currently configured DRBD found.\n");
}

#[test]
fn two_that_adjust_a_resource_at_once_do_it_one_after_the_other() {
    let site = Fixture::new(5);
    site.configure("");
    site.ok("alpha", "drbdadm create-md --force r0");
    let at_once = || {
        let lines = ["drbdadm adjust r0", "drbdadm up r0", "drbdadm adjust all", "drbdadm adjust r0"];
        let started = lines.map(|line| {
            let mut command = site.command("alpha", line);
            (line, command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap())
        });
        for (line, child) in started {
            let output = child.wait_with_output().unwrap();
            assert!(output.status.success(), "{line}: {output:?}");
        }
        site.is_adjusted("alpha");
    };
    at_once();
    assert_eq!(site.ok("alpha", "drbdadm dstate r0"), "Inconsistent/DUnknown\n");
    // As it runs, with a connection that has to be made anew, too.
    site.configure("net { transport tcp; timeout 50; } disk { on-io-error pass_on; }");
    at_once();
    assert!(site.ok("alpha", "drbdsetup show r0").contains("pass_on"));
}

/// The writes of an application, a MiB each, and whether each was done.
fn fill(site: &Fixture, mib: std::ops::Range<u32>) -> Vec<(u32, bool)> {
    mib.map(|n| (n, site.io("alpha", &[&format!("write -P {} {n}M 1M", n + 1), "flush"]).0)).collect()
}

fn is_there(site: &Fixture, node: &str, mib: u32) -> bool {
    site.io(node, &[&format!("read -P {} {mib}M 1M", mib + 1)]).0
}

#[test]
fn a_full_pool_takes_the_disk_and_no_data() {
    let site = Fixture::in_pool(6, 8).connected();
    site.ok("alpha", "drbdadm primary r0");
    let written = fill(&site, 0..14);
    assert!(written.iter().all(|(_, done)| *done), "the peer has room: {written:?}");
    site.becomes("alpha", "drbdadm dstate r0", "Diskless/UpToDate\n");
    assert!(written.iter().all(|(mib, _)| is_there(&site, "alpha", *mib)));
    // With more room it gets its disk back, and what that lacks.
    site.grow_pool(32);
    site.ok("alpha", "drbdadm adjust r0");
    site.becomes("alpha", "drbdadm dstate r0", "UpToDate/UpToDate\n");
    site.ok("beta", "drbdadm down r0");
    assert!(written.iter().all(|(mib, _)| is_there(&site, "alpha", *mib)), "from the own disk");
}

#[test]
fn a_full_pool_without_a_peer_fails_writes_and_keeps_those_that_were_done() {
    let site = Fixture::in_pool(7, 8).connected();
    site.ok("alpha", "drbdadm primary r0");
    site.ok("beta", "drbdadm down r0");
    let written = fill(&site, 0..14);
    let done: Vec<u32> = written.iter().filter(|(_, done)| *done).map(|(mib, _)| *mib).collect();
    assert!((1..14).contains(&done.len()), "{written:?}");
    site.becomes("alpha", "drbdadm dstate r0", "Diskless/DUnknown\n");
    site.grow_pool(32);
    site.ok("alpha", "drbdadm adjust r0");
    site.becomes("alpha", "drbdadm dstate r0", "UpToDate/DUnknown\n");
    for mib in done {
        assert!(is_there(&site, "alpha", mib), "{mib} MiB");
    }
    site.ok("beta", "drbdadm up r0");
    site.becomes("beta", "drbdadm dstate r0", "UpToDate/UpToDate\n");
}

#[test]
fn a_create_md_that_was_killed_goes_on() {
    const TRIES: usize = 20;
    let site = Fixture::new(8);
    site.configure("");
    let disk = site.path("alpha").join("disk");
    let blocks = || std::os::unix::fs::MetadataExt::blocks(&std::fs::metadata(&disk).unwrap());
    let killed = (0..TRIES).any(|_| {
        // The larger the disk, the longer it takes.
        File::create(&disk).unwrap().set_len(1 << 40).unwrap();
        let mut create = site.command("alpha", "drbdadm create-md --force --max-peers=31 r0");
        let mut create = create.stdout(Stdio::null()).stderr(Stdio::null()).spawn().unwrap();
        while blocks() == 0 && create.try_wait().unwrap().is_none() {
            std::thread::yield_now();
        }
        create.kill().unwrap();
        create.wait().unwrap().signal().is_some()
    });
    assert!(killed, "it always ended before");
    let (code, _, told) = site.run("alpha", "drbdadm up r0");
    assert!(code == 1 && told.contains("No valid meta data found"), "{code} {told}");
    assert_eq!(site.ok("alpha", "drbdadm dstate r0"), "Diskless/DUnknown\n");
    // Nobody is asked about data that might be lost.
    site.ok("alpha", "drbdadm create-md r0");
    site.ok("alpha", "drbdadm adjust r0");
    assert_eq!(site.ok("alpha", "drbdadm dstate r0"), "Inconsistent/DUnknown\n");
}
