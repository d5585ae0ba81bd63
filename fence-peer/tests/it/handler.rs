//! What the yardstick does not show: two handlers at once, the lock beside the time for the peer, suicide, missing
//! tools. The CIB is a file. The real `cibadmin` changes it, one call at a time as in a cluster.

use std::fs;
use std::path::PathBuf;
use std::process::{Command, Output, Stdio};
use std::time::{Duration, Instant};

use assert_cmd::assert::OutputAssertExt;
use predicates::str::contains;

const CIB: &str = r#"<cib crm_feature_set="3.16.1" validate-with="pacemaker-3.9" epoch="1" num_updates="0" admin_epoch="0" have-quorum="1" dc-uuid="1">
<configuration><crm_config/><nodes><node id="1" uname="alice"/><node id="2" uname="bob"/></nodes>
<resources><clone id="ms"><primitive id="p" class="ocf" provider="linbit" type="drbd"><instance_attributes id="ia">
<nvpair id="nv" name="drbd_resource" value="r0"/></instance_attributes></primitive></clone></resources><constraints/></configuration>
<status><node_state id="1" uname="alice" in_ccm="true" crmd="online" join="member" expected="member"/>
<node_state id="2" uname="bob" in_ccm="true" crmd="online" join="member" expected="member"/></status></cib>"#;

struct Lab {
    dir: tempfile::TempDir,
}

impl Lab {
    fn new() -> Self {
        let lab = Self { dir: tempfile::tempdir().unwrap() };
        fs::create_dir(lab.path("bin")).unwrap();
        fs::write(lab.path("cib.xml"), CIB).unwrap();
        fs::write(lab.path("palisade.toml"), "engine = \"kernel\"\n").unwrap();
        // A cluster makes one change at a time. On a file `cibadmin` alone does not.
        lab.tool("cibadmin", &format!("{}\ncib \"$@\"", lab.one_at_a_time()));
        lab.tool("crmadmin", "echo 'Controller on x in state S_IDLE: ok'");
        lab.tool("crm_node", "echo 1");
        lab.engine("alice", 1, "Connecting", "DUnknown");
        lab
    }

    fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    fn tool(&self, name: &str, body: &str) {
        let path = self.path("bin").join(name);
        palisade_testing::write_executable(&path, format!("#!/bin/sh\n{body}\n"));
    }

    /// State of the engine on one node, which sees one peer.
    fn engine(&self, node: &str, peer: u8, connection: &str, disk: &str) {
        let json = format!(
            r#"[{{"name":"r0","node-id":{},"role":"Primary","devices":[{{"volume":0,"minor":0,"disk-state":"UpToDate"}}],
            "connections":[{{"peer-node-id":{peer},"name":"peer","connection-state":"{connection}","peer-role":"Unknown",
            "peer_devices":[{{"volume":0,"replication-state":"Off","peer-disk-state":"{disk}"}}]}}]}}]"#,
            1 - peer
        );
        fs::write(self.path(&format!("status.{node}")), json).unwrap();
        self.tool("drbdsetup", &format!("cat {}/status.$NODE", self.dir.path().display()));
    }

    /// A shell function that runs `cibadmin`. A call that waits for its change delays no other call.
    fn one_at_a_time(&self) -> String {
        let real = format!("flock {} /usr/sbin/cibadmin \"$@\"", self.path("cib.lock").display());
        format!(
            "cib() {{ case $1 in --patch) change=$(cat); echo \"$change\" | {real};; *) {real};; esac; }}"
        )
    }

    /// Neither handler writes before both have read.
    fn both_read_first(&self) {
        let dir = self.dir.path().display();
        let meet = format!(
            "touch {dir}/read.$NODE; n=0; until [ -e {dir}/read.alice -a -e {dir}/read.bob ] || [ $n = 500 ]; do n=$((n+1)); sleep 0.02; done"
        );
        let cib = self.one_at_a_time();
        let body = format!(
            "{cib}\ncase $1 in --query) out=$(cib \"$@\") || exit; {meet}; echo \"$out\";; *) cib \"$@\";; esac"
        );
        self.tool("cibadmin", &body);
    }

    /// The handler on that node, as DRBD 9 calls it there.
    fn handler(&self, name: &str, node: &str, args: &[&str]) -> Command {
        let (own, peer, mask) = if node == "alice" { ("0", "1", "0x1") } else { ("1", "0", "0x2") };
        let mut command = Command::new(env!("CARGO_BIN_EXE_palisade-fence-peer"));
        command.arg(name).args(["--timeout", "3", "--dc-timeout", "5"]).args(args);
        command.arg(format!("--lock-file={}", self.path(&format!("lock.{node}")).display()));
        command
            .env_clear()
            .env("NODE", node)
            .env("PATH", format!("{}:/usr/sbin:/usr/bin:/bin", self.path("bin").display()));
        command.env("CIB_file", self.path("cib.xml")).env("PALISADE_CONFIG", self.path("palisade.toml"));
        command
            .env("PALISADE_PROC_DRBD", self.path("none"))
            .env("PALISADE_SUICIDE_DISARMED", self.path("suicide"));
        for (name, value) in [
            ("DRBD_RESOURCE", "r0"),
            ("DRBD_MY_NODE_ID", own),
            ("DRBD_NODE_ID_0", "alice"),
            ("DRBD_NODE_ID_1", "bob"),
            ("DRBD_PEER_NODE_ID", peer),
            ("UP_TO_DATE_NODES", mask),
        ] {
            command.env(name, value);
        }
        command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped());
        command
    }

    fn cib(&self) -> String {
        fs::read_to_string(self.path("cib.xml")).unwrap()
    }

    fn suicide(&self) -> String {
        fs::read_to_string(self.path("suicide")).unwrap_or_default()
    }
}

fn code(output: &Output) -> i32 {
    output.status.code().unwrap_or_else(|| panic!("{output:?}"))
}

fn log(output: &Output) -> String {
    String::from_utf8_lossy(&output.stderr).into_owned()
}

/// Two Primaries lost each other: one gets the constraint, the other sees that it is banned. In half of the rounds a
/// constraint admits both, and each wants to remove the other's expression. Without the version in the patch both would
/// succeed, and neither would be left.
#[test]
fn of_two_that_race_exactly_one_wins() {
    let both = r##"<constraints><rsc_location rsc="ms" id="drbd-fence-by-handler-r0-ms"><rule role="Master" score="-INFINITY" id="r">
        <expression attribute="#uname" operation="ne" value="alice" id="a"/><expression attribute="#uname" operation="ne" value="bob" id="b"/>
        <expression attribute="#uname" operation="ne" value="charlie" id="c"/></rule></rsc_location></constraints>"##;
    for round in 0..12 {
        let lab = Lab::new();
        if round % 2 == 1 {
            fs::write(lab.path("cib.xml"), CIB.replace("<constraints/>", both)).unwrap();
        }
        lab.engine("bob", 0, "Connecting", "DUnknown");
        lab.both_read_first();
        let start = |node| lab.handler("crm-fence-peer.9.sh", node, &[]).spawn().unwrap();
        let (alice, bob) = (start("alice"), start("bob"));
        let (alice, bob) = (alice.wait_with_output().unwrap(), bob.wait_with_output().unwrap());
        let mut codes = [code(&alice), code(&bob)];
        codes.sort_unstable();
        assert_eq!(codes, [1, 4], "round {round}\n{}{}", log(&alice), log(&bob));
        let (winner, loser) = if code(&alice) == 4 { ("alice", &bob) } else { ("bob", &alice) };
        let cib = lab.cib();
        assert_eq!(cib.matches("<expression").count(), 1 + round % 2, "{cib}");
        assert!(cib.contains(&format!("value=\"{winner}\"")), "{cib}");
        assert!(log(loser).contains("rejects me"), "{}", log(loser));
    }
}

/// The handler outlasts ten other changes of the CIB, and none of them is lost.
#[test]
fn a_busy_cluster_is_waited_out() {
    let lab = Lab::new();
    let bumps = std::thread::scope(|scope| {
        // A busy computer gets more time to write.
        let patient = ["--dc-timeout", "60"];
        let handler = lab.handler("crm-fence-peer.9.sh", "alice", &patient).spawn().unwrap();
        let bump = || {
            let status = Command::new(lab.path("bin/cibadmin"))
                .arg("--bump")
                .env("CIB_file", lab.path("cib.xml"))
                .status();
            usize::from(status.is_ok_and(|status| status.success()))
        };
        let bumps = scope.spawn(move || (0..10).map(|_| bump()).sum::<usize>());
        let output = handler.wait_with_output().unwrap();
        assert_eq!(code(&output), 4, "{}", log(&output));
        bumps.join().unwrap()
    });
    let epoch = format!("epoch=\"{}\"", 1 + bumps + 1);
    assert!(lab.cib().contains(&epoch), "{epoch}: {}", lab.cib());
    assert!(lab.cib().contains("<expression"));
}

/// `spec/fence-peer.md` §3.5: between the decision and the constraint the peer came back UpToDate. Then no unfence
/// handler would remove the constraint.
#[test]
fn a_peer_that_is_back_meanwhile_is_not_left_fenced() {
    let lab = Lab::new();
    let dir = lab.dir.path().display().to_string();
    fs::rename(lab.path("status.alice"), lab.path("before")).unwrap();
    lab.engine("alice", 1, "Connected", "UpToDate");
    lab.tool(
        "drbdsetup",
        &format!("mkdir {dir}/once 2>/dev/null && exec cat {dir}/before; cat {dir}/status.alice"),
    );
    let handler = lab.handler("crm-fence-peer.9.sh", "alice", &[]).assert();
    handler.code(1).stderr(contains("all peer disks are now UpToDate"));
    assert!(!lab.cib().contains("rsc_location"), "{}", lab.cib());
    assert!(lab.cib().contains("epoch=\"3\""), "placed and removed: {}", lab.cib());
}

/// The peer answered when it was asked. But then the cluster needed longer than a peer needs to die.
#[test]
fn an_answer_from_before_a_long_wait_does_not_count() {
    let lab = Lab::new();
    let once = lab.path("once").display().to_string();
    lab.tool("crmadmin", &format!("mkdir {once} && echo 'Controller on bob in state S_IDLE: ok'"));
    let cib = lab.one_at_a_time();
    lab.tool("cibadmin", &format!("{cib}\ncase $1 in --query) sleep 1.2;; esac\ncib \"$@\""));
    lab.handler("crm-fence-peer.9.sh", "alice", &["--timeout", "1"]).assert().code(5);
}

#[test]
fn weakness_1_13_waiting_for_the_lock_does_not_eat_the_node_timeout() {
    let lab = Lab::new();
    lab.tool("crmadmin", "sleep 0.1; exit 124");
    let held = fs::File::create(lab.path("lock.alice")).unwrap();
    let held = nix::fcntl::Flock::lock(held, nix::fcntl::FlockArg::LockExclusive).unwrap();
    let args = ["--flock-timeout", "2", "--timeout", "2"];
    let begun = Instant::now();
    let handler = lab.handler("crm-fence-peer.9.sh", "alice", &args).assert();
    drop(held);
    handler.code(5).stderr(contains("Continuing without the lock"));
    // Two seconds for the lock do not shorten the two for the peer.
    assert!(begun.elapsed() >= Duration::from_millis(3900), "{:?}", begun.elapsed());
}

#[test]
fn a_required_lock_that_is_held_ends_it() {
    let lab = Lab::new();
    let held = fs::File::create(lab.path("lock.alice")).unwrap();
    let _held = nix::fcntl::Flock::lock(held, nix::fcntl::FlockArg::LockExclusive).unwrap();
    let args = ["--flock-required", "--flock-timeout", "0"];
    lab.handler("crm-fence-peer.9.sh", "alice", &args).assert().code(1);
    assert!(!lab.cib().contains("rsc_location"));
}

const SUICIDE: &str = "--suicide-on-failure-if-primary";

#[test]
fn weakness_1_14_suicide_flushes_the_journal_and_ends_with_sysrq() {
    let lab = Lab::new();
    let rejecting = CIB.replace(
        "<constraints/>",
        r##"<constraints><rsc_location rsc="ms" id="drbd-fence-by-handler-r0-ms"><rule role="Master" score="-INFINITY" id="r">
        <expression attribute="#uname" operation="ne" value="bob" id="e"/></rule></rsc_location></constraints>"##,
    );
    fs::write(lab.path("cib.xml"), &rejecting).unwrap();
    lab.handler("crm-fence-peer.9.sh", "alice", &[SUICIDE]).assert().code(1);
    let steps: Vec<String> = lab.suicide().lines().map(str::to_owned).collect();
    assert_eq!(steps[0], "terminate alice");
    assert!(steps[1].starts_with("wall "));
    assert_eq!(steps[2..], ["sync", "journalctl --flush", "journalctl --sync", "reboot -f", "sysrq b"]);
}

#[test]
fn weakness_1_12b_suicide_is_reached_after_an_early_refusal() {
    let lab = Lab::new();
    lab.tool("crm_node", "echo 0");
    lab.handler("crm-fence-peer.9.sh", "alice", &[SUICIDE]).assert().code(1);
    assert_eq!(lab.suicide().lines().count(), 7);
    lab.handler("crm-fence-peer.9.sh", "alice", &[]).assert().code(1);
    assert_eq!(lab.suicide().lines().count(), 7, "only who asks for it");
}

#[test]
fn nobody_dies_who_is_secondary_or_succeeded_or_is_connected_again() {
    let lab = Lab::new();
    let ends_with = |code| {
        lab.handler("crm-fence-peer.9.sh", "alice", &[SUICIDE]).assert().code(code);
        assert_eq!(lab.suicide(), "");
    };
    ends_with(4);
    lab.engine("alice", 1, "Connected", "UpToDate");
    fs::write(lab.path("cib.xml"), CIB).unwrap();
    ends_with(1);
    lab.engine("alice", 1, "Connecting", "DUnknown");
    let secondary = fs::read_to_string(lab.path("status.alice")).unwrap().replace("Primary", "Secondary");
    fs::write(lab.path("status.alice"), secondary).unwrap();
    lab.tool("crm_node", "echo 0");
    ends_with(1);
}

/// What one fence and one unfence start. `crm_node` is needed for a CIB in a file only; `bench/fence` counts in a real
/// cluster.
#[test]
fn weakness_1_11_few_children() {
    let lab = Lab::new();
    let count = lab.path("count");
    for tool in ["cibadmin", "crmadmin", "crm_node", "drbdsetup"] {
        let real = lab.path("bin").join(tool);
        let moved = lab.path("bin").join(format!("{tool}.real"));
        fs::rename(&real, &moved).unwrap();
        lab.tool(tool, &format!("echo {tool} >>{}; exec {} \"$@\"", count.display(), moved.display()));
    }
    let calls = || {
        let text = fs::read_to_string(&count).unwrap_or_default();
        fs::write(&count, "").unwrap();
        let mut calls: Vec<String> = text.lines().map(str::to_owned).collect();
        calls.sort();
        calls
    };
    lab.handler("crm-fence-peer.9.sh", "alice", &[]).assert().code(4);
    // `drbdsetup` is needed only where the engine is the kernel's DRBD 9.
    assert_eq!(calls(), ["cibadmin", "cibadmin", "crm_node", "crmadmin", "drbdsetup", "drbdsetup"]);
    lab.engine("alice", 1, "Connected", "UpToDate");
    lab.handler("crm-unfence-peer.9.sh", "alice", &[]).env("UP_TO_DATE_NODES", "0x3").assert().success();
    assert!(!lab.cib().contains("rsc_location"), "{}", lab.cib());
    assert_eq!(calls(), ["cibadmin", "cibadmin"]);
}

#[test]
fn one_line_tells_result_reason_and_time() {
    let lab = Lab::new();
    let log = log(&lab.handler("crm-fence-peer.9.sh", "alice", &[]).output().unwrap());
    let line = log.lines().find(|line| line.contains("exit 4")).unwrap_or_else(|| panic!("{log}"));
    assert!(line.starts_with("crm-fence-peer.9.sh["), "{line}");
    for part in [
        "r0",
        "placed constraint drbd-fence-by-handler-r0-ms",
        "bob is reachable",
        "ms for the lock, ran for",
    ] {
        assert!(line.contains(part), "{part}: {line}");
    }
}

#[test]
fn called_by_no_known_name_it_says_which_there_are() {
    let mut program = Command::new(env!("CARGO_BIN_EXE_palisade-fence-peer"));
    program.arg("kill-other-node.sh").assert().code(1).stderr(contains("crm-fence-peer.9.sh"));
}

/// The dry run says what would be done, and does nothing.
#[test]
fn a_dry_run_tells_and_does_not_touch() {
    let lab = Lab::new();
    let test = || lab.handler("test", "alice", &[]).env_remove("UP_TO_DATE_NODES").assert();
    let before = lab.cib();
    lab.engine("alice", 1, "Connected", "UpToDate");
    let mut told = test().success();
    for part in [
        "peer bob: reachable",
        "quorum: yes",
        "local data: UpToDate",
        "would be placed",
        "exit 4",
        "timeouts: lock 120 s",
        "--timeout 3 is less than stonith-timeout 60",
    ] {
        told = told.stdout(contains(part));
    }
    lab.tool("crm_node", "echo 0");
    test().code(1).stdout(contains("none would be placed without quorum"));
    fs::write(lab.path("cib.xml"), CIB.replace("drbd_resource", "other")).unwrap();
    test().code(1).stdout(contains("fencing would fail"));
    fs::write(lab.path("cib.xml"), &before).unwrap();
    assert!(!lab.path("lock.alice").exists());
}
