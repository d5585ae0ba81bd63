//! Unmodified programs of drbd-utils on our tools: `drbdadm`, the shell agent `ocf:linbit:drbd`, `drbdmon`,
//! the fence handler, the shell completion. (Debian 12 has no `drbd-overview`.)

#![allow(clippy::unwrap_used)]

use palisade_ocf_tests::{Error, Lab, Ran, Turn, must, staged, top};
use palisade_testing::Wait;
use std::path::Path;

const NODES: [&str; 3] = ["alice", "bob", "charlie"];
const DRBDADM: &str = "/opt/reference/drbdadm";
const LINBIT: &str = "/usr/lib/ocf/resource.d/linbit";
const MOUNT_POINT: &str = "/srv/data";
const REPORT: &str = "/srv/report";

/// The same on every node. Without fencing nobody calls the handlers.
fn configuration(ping_int: u32) -> String {
    format!(
        r#"global {{ usage-count no; }}
resource r0 {{
    options {{ quorum majority; on-no-quorum io-error; auto-promote no; }}
    net {{
        protocol C; cram-hmac-alg sha256; shared-secret "of the clients' test";
        timeout 20; ping-int {ping_int}; ping-timeout 10; connect-int 3;
    }}
    handlers {{
        fence-peer "/usr/lib/drbd/crm-fence-peer.9.sh";
        unfence-peer "/usr/lib/drbd/crm-unfence-peer.9.sh";
    }}
    device /dev/drbd0 minor 0;
    disk /dev/vdb;
    meta-disk internal;
    on alice {{ node-id 0; address ipv4 10.43.71.11:7789; }}
    on bob {{ node-id 1; address ipv4 10.43.71.12:7789; }}
    on charlie {{ node-id 2; address ipv4 10.43.71.13:7789; }}
    connection-mesh {{ hosts alice bob charlie; }}
}}
"#
    )
}

const PING_INT: u32 = 3;

const CLUSTER: &str = "\
property stonith-enabled=true no-quorum-policy=stop
rsc_defaults resource-stickiness=200
primitive drbd_r0 ocf:linbit:drbd params drbd_resource=r0 \
    op start timeout=240s interval=0 op stop timeout=100s interval=0 op promote timeout=90s interval=0 \
    op demote timeout=90s interval=0 op notify timeout=90s interval=0 \
    op monitor role=Promoted interval=3s timeout=20s op monitor role=Unpromoted interval=4s timeout=20s
clone ms_r0 drbd_r0 meta promotable=true promoted-max=1 promoted-node-max=1 \
    clone-max=3 clone-node-max=1 notify=true
primitive fs_r0 ocf:heartbeat:Filesystem params device=/dev/drbd0 directory=/srv/data fstype=ext4 \
    op start timeout=60s interval=0 op stop timeout=60s interval=0 op monitor interval=10s timeout=40s
primitive recorder ocf:demo:recorder params directory=/srv/data report=/srv/report \
    op start timeout=60s interval=0 op stop timeout=60s interval=0 op monitor interval=5s timeout=20s
group service fs_r0 recorder
colocation service_on_promoted inf: service ms_r0:Promoted
order service_after_promote Mandatory: ms_r0:promote service:start
commit
";

/// Where the service reports; goes with this value. It pauses 10 ms after each record.
struct Scratch(String);

impl Scratch {
    fn new() -> Self {
        let path = must(&["mktemp", "-d", "/tmp/palisade-clients.XXXXXX"]).unwrap().trim().to_owned();
        std::fs::write(Path::new(&path).join("pause"), "0.01").unwrap();
        Self(path)
    }

    fn acknowledged(&self, node: &str) -> usize {
        let text = std::fs::read_to_string(format!("{}/acknowledged.{node}", self.0)).unwrap_or_default();
        text.lines().filter(|line| line.starts_with("ack")).count()
    }
}

impl Drop for Scratch {
    fn drop(&mut self) {
        let _ = std::fs::remove_dir_all(&self.0);
    }
}

/// Three nodes with our tools under the reference's names, its own `drbdadm` elsewhere, and its agent behind
/// the wrapper that `make install` brings.
fn lab(report: &Scratch) -> Lab {
    let stage = staged().unwrap();
    let palisade = stage.join("usr/sbin/palisade").display().to_string();
    let wrapper = stage.join("usr/lib/palisade/compat/linbit-drbd").display().to_string();
    let mut binds: Vec<String> =
        ["drbdadm", "drbdsetup", "drbdmeta"].map(|name| format!("{palisade}:/usr/sbin/{name}:ro")).to_vec();
    binds.push(format!("/usr/sbin/drbdadm:{DRBDADM}:ro"));
    binds.push(format!("{LINBIT}/drbd:{LINBIT}/drbd.packaged:ro"));
    binds.push(format!("{wrapper}:{LINBIT}/drbd:ro"));
    binds.push(format!("{}:/usr/lib/ocf/resource.d/demo:ro", top().join("demo/agents").display()));
    binds.push(format!("{}:{REPORT}", report.0));
    let mut options = vec!["--stonith", "--disk-size", "64M", "--token", "2000"];
    options.extend(binds.iter().flat_map(|bind| ["--bind", bind.as_str()]));
    let lab = Lab::up(3, &stage, &options).unwrap();
    for node in NODES {
        lab.write(node, "/etc/drbd.conf", &configuration(PING_INT)).unwrap();
        lab.must_on(node, &["mkdir", "-p", MOUNT_POINT]).unwrap();
    }
    lab
}

/// Waits until something is so.
fn wait_for<T>(what: &str, seconds: u64, mut found: impl FnMut() -> Result<Option<T>, Error>) -> T {
    // An error is retried too: nodes and resources come and go here.
    Wait::seconds(seconds).until_ok(what, || found().map_err(|e| e.to_string())?.ok_or_else(String::new))
}

/// The packaged `drbdadm` on a node.
fn drbdadm(lab: &Lab, node: &str, arguments: &[&str]) -> Ran {
    lab.on(node, &[&[DRBDADM], arguments].concat(), "").unwrap()
}

/// As [`drbdadm`], which has to succeed; returns its output.
fn must_drbdadm(lab: &Lab, node: &str, arguments: &[&str]) -> String {
    let ran = drbdadm(lab, node, arguments);
    assert!(ran.success, "{node}: drbdadm {arguments:?} ended with {:?}: {}{}", ran.code, ran.out, ran.err);
    ran.out
}

#[test]
fn packaged_programs_run_on_our_tools() {
    let _turn = Turn::take().unwrap();
    let report = Scratch::new();
    let lab = lab(&report);
    drbdadm_brings_up_and_asks(&lab);
    drbdadm_adjusts(&lab);
    drbdadm_refuses_as_we_do(&lab);
    completion_offers_resources(&lab);
    drbdadm_takes_down(&lab);
    agent_starts_the_service(&lab, &report);
    fence_handler_works_by_hand(&lab);
    agent_fails_over(&lab, &report);
    agent_stops(&lab);
}

fn drbdadm_brings_up_and_asks(lab: &Lab) {
    assert!(must_drbdadm(lab, "alice", &["--version"]).contains("DRBDADM_VERSION=9."));
    for node in NODES {
        let made = must_drbdadm(lab, node, &["create-md", "r0"]);
        assert!(made.contains("New drbd meta data block successfully created."), "{made}");
        must_drbdadm(lab, node, &["up", "r0"]);
    }
    must_drbdadm(lab, "alice", &["wait-connect", "r0"]);
    must_drbdadm(lab, "alice", &["new-current-uuid", "--clear-bitmap", "r0/0"]);
    must_drbdadm(lab, "alice", &["wait-sync", "r0"]);
    assert_eq!(must_drbdadm(lab, "alice", &["role", "r0"]), "Secondary\n");
    assert_eq!(must_drbdadm(lab, "alice", &["cstate", "r0"]), "Connected\nConnected\n");
    assert_eq!(must_drbdadm(lab, "alice", &["dstate", "r0"]), "UpToDate/UpToDate/UpToDate\n");
    must_drbdadm(lab, "alice", &["primary", "r0"]);
    let status = must_drbdadm(lab, "bob", &["status", "r0"]);
    assert!(status.contains("alice role:Primary\n"), "{status}");
    lab.must_on("alice", &["mkfs.ext4", "-q", "-E", "lazy_itable_init=0", "/dev/drbd0"]).unwrap();
    must_drbdadm(lab, "alice", &["secondary", "r0"]);
    // Seen by clients in any role; nobody can open it as Secondary.
    lab.must_on("alice", &["test", "-b", "/dev/drbd0"]).unwrap();
    assert!(!lab.on("alice", &["head", "-c", "1", "/dev/drbd0"], "").unwrap().success);
    let gi = must_drbdadm(lab, "alice", &["show-gi", "r0:bob/0"]);
    assert!(gi.contains("Current data generation UUID"), "{gi}");
    assert_eq!(must_drbdadm(lab, "alice", &["get-gi", "r0:bob/0"]).matches(':').count(), 15);
}

fn drbdadm_adjusts(lab: &Lab) {
    let plan = || must_drbdadm(lab, "alice", &["-d", "adjust", "r0"]);
    assert_eq!(plan(), "", "what runs is what is configured");
    must_drbdadm(lab, "alice", &["disconnect", "r0:bob"]);
    assert_eq!(plan(), "drbdsetup connect r0 1\n");
    must_drbdadm(lab, "alice", &["adjust", "r0"]);
    lab.write("alice", "/etc/drbd.conf", &configuration(PING_INT + 1)).unwrap();
    let lines = plan();
    let changes = lines.lines().filter(|l| l.starts_with("drbdsetup net-options r0 ")).count();
    assert_eq!((changes, lines.lines().count()), (2, 2), "{lines}");
    must_drbdadm(lab, "alice", &["adjust", "r0"]);
    assert_eq!(plan(), "");
    lab.write("alice", "/etc/drbd.conf", &configuration(PING_INT)).unwrap();
    must_drbdadm(lab, "alice", &["adjust", "all"]);
    must_drbdadm(lab, "alice", &["wait-connect", "r0"]);
    // Newer readers are told the state of every connection.
    let shown = lab.must_on("alice", &["drbdsetup", "show", "r0"]).unwrap();
    assert_eq!(shown.matches("_cstate Connected;").count(), 2, "{shown}");
}

fn drbdadm_refuses_as_we_do(lab: &Lab) {
    let refused = drbdadm(lab, "alice", &["up", "r0"]);
    assert!(refused.code == Some(1) && refused.err.contains("(174) Already exists"), "{refused:?}");
    // It names the resource too, which no drbdsetup but ours takes.
    must_drbdadm(lab, "charlie", &["disconnect", "r0"]);
    must_drbdadm(lab, "charlie", &["outdate", "r0"]);
    assert!(must_drbdadm(lab, "charlie", &["dstate", "r0"]).starts_with("Outdated/"));
    let refused = drbdadm(lab, "charlie", &["primary", "r0"]);
    assert!(
        refused.code == Some(17) && refused.err.contains("(-2) Need access to UpToDate data"),
        "{refused:?}"
    );
    must_drbdadm(lab, "charlie", &["connect", "r0"]);
    wait_for("charlie UpToDate again", 30, || {
        Ok((drbdadm(lab, "charlie", &["dstate", "r0"]).out == "UpToDate/UpToDate/UpToDate\n").then_some(()))
    });
}

fn completion_offers_resources(lab: &Lab) {
    const SCRIPT: &str = r#"
        . /usr/share/bash-completion/completions/drbdadm
        complete -p drbdadm
        try() {
            COMP_WORDS=(drbdadm "$@" "") COMP_CWORD=$(($# + 1)) COMPREPLY=()
            _drbdadm drbdadm "" "${COMP_WORDS[$#]}"
            echo "$*: ${COMPREPLY[*]}"
        }
        try up; try primary; try secondary; try disconnect; try detach
    "#;
    let ours = lab.must_on("alice", &["bash", "-c", SCRIPT]).unwrap();
    // "all" is offered by the completion itself. alice is Secondary, connected, attached.
    let expected = "complete -o default -F _drbdadm drbdadm\n\
                    up: r0 all\nprimary: r0\nsecondary: \ndisconnect: r0\ndetach: r0\n";
    assert_eq!(ours, expected);
    let theirs =
        lab.on("alice", &["env", "PATH=/opt/reference:/usr/sbin:/usr/bin", "bash", "-c", SCRIPT], "");
    assert_eq!(theirs.unwrap().out, ours);
}

fn drbdadm_takes_down(lab: &Lab) {
    for node in NODES {
        must_drbdadm(lab, node, &["down", "r0"]);
        must_drbdadm(lab, node, &["down", "all"]);
        assert!(!lab.on(node, &["test", "-e", "/dev/drbd0"], "").unwrap().success);
    }
    assert_eq!(drbdadm(lab, "alice", &["status", "r0"]).code, Some(10));
    assert_eq!(must_drbdadm(lab, "alice", &["status"]), "# No currently configured DRBD found.\n");
    must_drbdadm(lab, "alice", &["apply-al", "r0"]);
    let dump = must_drbdadm(lab, "alice", &["dump-md", "r0"]);
    assert!(dump.contains("version \"v09\";"), "{dump}");
    must_drbdadm(lab, "alice", &["show-gi", "r0:bob/0"]);
}

/// Where the clone is promoted, as a node's Pacemaker sees it.
fn promoted(lab: &Lab, seen_by: &str) -> Result<Option<String>, Error> {
    let text = lab.must_on(seen_by, &["crm_mon", "-1", "-r"])?;
    let line = text.lines().find_map(|l| l.trim().strip_prefix("* Promoted: [ "));
    Ok(line.map(|names| names.trim_end_matches(" ]").to_owned()))
}

/// Waits until the promoted node, as `seen_by` reports it, has acknowledged records, and returns it. Pacemaker can move the
/// role before the service starts, because the nodes update their scores at different times.
fn serving(lab: &Lab, report: &Scratch, seen_by: &str, except: Option<&str>) -> String {
    wait_for("records by a promoted node", 150, || {
        let node = promoted(lab, seen_by)?.filter(|node| Some(node.as_str()) != except);
        Ok(node.filter(|node| report.acknowledged(node) >= 100))
    })
}

fn agent_starts_the_service(lab: &Lab, report: &Scratch) {
    let ran = lab.on("alice", &["crm", "configure"], CLUSTER).unwrap();
    assert!(ran.success && !ran.err.contains("ERROR"), "{}{}", ran.out, ran.err);
    serving(lab, report, "alice", None);
    wait_for("all scores", 30, || {
        let text = lab.must_on("alice", &["crm_mon", "-1", "-A"])?;
        let full = text.lines().filter(|l| l.contains("master-drbd_r0") && l.contains(" 10000")).count();
        Ok((full == NODES.len()).then_some(()))
    });
}

/// The screen of `drbdmon` in a node's tmux.
fn screen(lab: &Lab, node: &str) -> Result<String, Error> {
    lab.must_on(node, &["tmux", "capture-pane", "-p", "-t", "mon"])
}

/// The packaged script, with what the engine gives a handler in its environment.
fn fence_script(lab: &Lab, script: &str, me: &str, mask: &str) -> Ran {
    let id = |node: &str| NODES.iter().position(|n| *n == node).unwrap().to_string();
    let mut command = vec!["env".to_owned(), format!("DRBD_MY_NODE_ID={}", id(me))];
    command.extend(NODES.iter().map(|n| format!("DRBD_NODE_ID_{}={n}", id(n))));
    command.push(format!("UP_TO_DATE_NODES={mask}"));
    let fixed = "DRBD_RESOURCE=r0 DRBD_CONF=/etc/drbd.conf DRBD_MINOR=0 DRBD_VOLUME=0 DRBD_LL_DISK=/dev/vdb";
    command.extend(fixed.split(' ').map(str::to_owned));
    command.push(format!("/usr/lib/drbd/{script}"));
    lab.on(me, &command.iter().map(String::as_str).collect::<Vec<_>>(), "").unwrap()
}

fn constraint(lab: &Lab, node: &str) -> Result<String, Error> {
    lab.must_on(node, &["cibadmin", "-Q", "-o", "constraints"])
}

const CONSTRAINT: &str = "drbd-fence-by-handler-r0-ms_r0";

fn fence_handler_works_by_hand(lab: &Lab) {
    let primary = promoted(lab, "alice").unwrap().unwrap();
    let others: Vec<&str> = NODES.into_iter().filter(|n| *n != primary).collect();
    let (lost, other) = (others[0], others[1]);
    let bits = |nodes: &[&str]| {
        let bit = |n: &&str| 1u32 << NODES.iter().position(|m| m == n).unwrap();
        format!("{:#x}", nodes.iter().map(bit).sum::<u32>())
    };
    let without_lost = bits(&[&primary, other]);
    let ran = fence_script(lab, "crm-fence-peer.9.sh", &primary, &without_lost);
    assert_eq!(ran.code, Some(1), "all peers are UpToDate: {ran:?}");
    lab.order("partition", &[lost, "|", &format!("{primary},{other}"), "--net", "repl"]).unwrap();
    wait_for("the loss of a peer", 30, || {
        let now = lab.must_on(&primary, &["drbdsetup", "events2", "--now", "r0"])?;
        Ok(now.contains("peer-disk:DUnknown").then_some(()))
    });
    let ran = fence_script(lab, "crm-fence-peer.9.sh", &primary, &without_lost);
    assert_eq!(ran.code, Some(4), "{ran:?}");
    let placed = constraint(lab, &primary).unwrap();
    assert!(placed.contains(CONSTRAINT) && !placed.contains(&format!("value=\"{lost}\"")), "{placed}");
    lab.order("heal", &[]).unwrap();
    let up_to_date = "UpToDate/UpToDate/UpToDate\n";
    wait_for("the resync of the lost peer", 60, || {
        Ok((drbdadm(lab, &primary, &["dstate", "r0"]).out == up_to_date).then_some(()))
    });
    let ran = fence_script(lab, "crm-unfence-peer.9.sh", &primary, &bits(&NODES));
    assert_eq!(ran.code, Some(0), "{ran:?}");
    assert!(!constraint(lab, &primary).unwrap().contains(CONSTRAINT));
}

fn agent_fails_over(lab: &Lab, report: &Scratch) {
    let victim = promoted(lab, "alice").unwrap().unwrap();
    let witness = NODES.into_iter().find(|n| *n != victim).unwrap();
    let tmux = ["tmux", "new-session", "-d", "-x", "120", "-y", "40", "-s", "mon", "drbdmon", "--ascii"];
    lab.must_on(witness, &tmux).unwrap();
    wait_for("drbdmon's view of r0", 20, || {
        let text = screen(lab, witness)?;
        Ok((text.contains("RES: r0") && text.contains("Secondary") && text.contains(&victim)).then_some(()))
    });
    lab.order("kill", &[&victim]).unwrap();
    let survivor = serving(lab, report, witness, Some(&victim));
    let files = [&victim, &survivor].map(|node| format!("{REPORT}/acknowledged.{node}"));
    let records = format!("{MOUNT_POINT}/records");
    let recorder = "/usr/lib/ocf/resource.d/demo/recorder";
    let verdict = lab.must_on(&survivor, &[recorder, "verify", &records, &files[0], &files[1]]).unwrap();
    assert!(verdict.contains(" 0 missing or damaged"), "{verdict}");
    wait_for("the return of the victim", 120, || {
        let all = drbdadm(lab, &survivor, &["dstate", "r0"]).out == "UpToDate/UpToDate/UpToDate\n";
        let text = lab.must_on(&survivor, &["crm_mon", "-1", "-r"])?;
        let back = text.lines().any(|l| l.contains("* Unpromoted: [") && l.matches(' ').count() >= 7);
        Ok((all && back).then_some(()))
    });
    let role = if survivor == witness { "Primary" } else { "Secondary" };
    wait_for("drbdmon's view of the new roles", 20, || {
        let text = screen(lab, witness)?;
        Ok(text.lines().any(|l| l.contains("RES: r0") && l.contains(role)).then_some(()))
    });
    lab.must_on(witness, &["tmux", "send-keys", "-t", "mon", "q"]).unwrap();
    wait_for("the end of drbdmon", 10, || {
        Ok((!lab.on(witness, &["tmux", "has-session", "-t", "mon"], "")?.success).then_some(()))
    });
}

fn agent_stops(lab: &Lab) {
    for resource in ["service", "ms_r0"] {
        lab.must_on("alice", &["crm", "resource", "stop", resource]).unwrap();
    }
    for node in NODES {
        wait_for("the end of the engines", 300, || {
            Ok((lab.on(node, &["pgrep", "-x", "palisaded"], "")?.code == Some(1)).then_some(()))
        });
        assert!(!lab.on(node, &["test", "-e", "/dev/drbd0"], "").unwrap().success);
    }
    let text = lab.must_on("alice", &["crm_mon", "-1", "-r"]).unwrap();
    assert!(!text.contains("Failed Resource Actions"), "{text}");
    for node in NODES {
        let log = lab.must_on(node, &["cat", "/var/log/syslog"]).unwrap();
        let about_the_agent = |l: &&str| l.contains("drbd(drbd_r0)") || l.contains("ocf:linbit:drbd");
        let complaints: Vec<&str> = log
            .lines()
            .filter(about_the_agent)
            .filter(|l| ["ERROR", "CRIT", "error:"].iter().any(|word| l.contains(word)))
            .collect();
        assert!(complaints.is_empty(), "{node}: {complaints:#?}");
    }
}
