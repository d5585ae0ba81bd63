//! Provokes each problem that docs/operate.md describes on real nodes, runs the commands that `palisade explain`
//! suggests, and checks that the problem is gone. The page's quotations must match the output word for word.
#![allow(clippy::unwrap_used, clippy::panic)]

use palisade_ocf_tests::{Lab, Turn, staged, top};
use palisade_testing::Wait;
use serde::Deserialize;
use std::cell::RefCell;

const WAIT: Wait = Wait::seconds(120);

const NODES: [&str; 3] = ["alice", "bob", "charlie"];

const CONFIGURATION: &str = r#"
global { usage-count no; }
resource r0 {
    options { auto-promote no; OPTIONS }
    net { cram-hmac-alg sha256; shared-secret "of this test"; verify-alg crc32c; timeout 20; ping-int 2; connect-int 2; NET }
    HANDLERS
    volume 0 { device /dev/drbd0 minor 0; disk /dev/vdb; meta-disk internal; }
    VOLUME
    on alice { node-id 0; address ipv4 10.43.71.11:7789; }
    on bob { node-id 1; address ipv4 10.43.71.12:7789; }
    on charlie { node-id 2; address ipv4 10.43.71.13:7789; }
    connection-mesh { hosts alice bob charlie; }
}
"#;

const SECOND_VOLUME: &str = "volume 1 { device /dev/drbd1 minor 1; disk /dev/vdc; meta-disk internal; }";

#[derive(Deserialize)]
struct Explained {
    #[serde(rename = "troubles")]
    problems: Vec<Problem>,
}

#[derive(Clone, Debug, Deserialize)]
struct Problem {
    about: String,
    text: String,
    remedy: Vec<String>,
}

impl Problem {
    /// As `palisade explain` prints it, in one line.
    fn printed(&self) -> String {
        one_line(&format!("{}: {} {}", self.about, self.text, self.remedy.join(" ")))
    }
}

fn one_line(text: &str) -> String {
    text.split_whitespace().collect::<Vec<_>>().join(" ")
}

/// The output of `palisade explain` that a page quotes, one line per problem.
fn quotes(page: &str) -> Vec<String> {
    let mut quotes: Vec<String> = Vec::new();
    let mut is_open = false;
    for line in page.lines() {
        let code = line.strip_prefix("    ").filter(|code| !is_prompt(code));
        match (code, quotes.last_mut()) {
            (Some(code), _) if starts_problem(code) => {
                quotes.push(code.to_owned());
                is_open = true;
            }
            (Some(code), Some(last)) if is_open => *last += &format!(" {code}"),
            _ => is_open = false,
        }
    }
    quotes.iter().map(|quote| one_line(quote)).collect()
}

fn is_prompt(code: &str) -> bool {
    NODES.iter().any(|node| code.starts_with(&format!("{node}# ")))
}

fn starts_problem(code: &str) -> bool {
    let about = code.split(' ').next().unwrap_or_default();
    about.starts_with("r0") && about.ends_with(':')
}

struct Cluster {
    lab: Lab,
    /// Every problem that a test waited for, as printed.
    reported: RefCell<Vec<String>>,
}

impl Cluster {
    /// Three UpToDate replicas, with alice as Primary.
    fn new() -> Self {
        let options = ["--no-cluster", "--disk-size", "64M", "--disks", "2"];
        let cluster =
            Self { lab: Lab::up(3, &staged().unwrap(), &options).unwrap(), reported: RefCell::default() };
        cluster.configure(&[]);
        for node in NODES {
            cluster.run(node, "palisade drbdadm create-md r0");
            cluster.fix(node, "is not running", "");
        }
        cluster.fix("alice", "The local disk has no data yet", "");
        cluster.wait_healthy();
        cluster
    }

    fn run(&self, node: &str, command: &str) {
        let ran = self.lab.on(node, &["sh", "-c", command], "").unwrap();
        assert!(ran.success, "{node}# {command}\n{}{}", ran.out, ran.err);
    }

    /// Writes a new configuration on all nodes.
    fn configure(&self, changes: &[(&str, &str)]) {
        let all = ["OPTIONS", "NET", "HANDLERS", "VOLUME"];
        let text = changes.iter().fold(CONFIGURATION.to_owned(), |text, (at, new)| text.replace(at, new));
        let text = all.iter().fold(text, |text, at| text.replace(at, ""));
        NODES.iter().for_each(|node| self.lab.write(node, "/etc/drbd.conf", &text).unwrap());
    }

    fn adjust(&self) {
        NODES.iter().for_each(|node| self.run(node, "palisade drbdadm adjust r0"));
    }

    fn problems(&self, node: &str) -> Vec<Problem> {
        let ran = self.lab.on(node, &["palisade", "explain", "--json", "r0"], "").unwrap();
        let mut all: Vec<Explained> =
            serde_json::from_str(&ran.out).unwrap_or_else(|e| panic!("{node}: {e}\n{}{}", ran.out, ran.err));
        all.remove(0).problems
    }

    /// Waits until a node reports a problem whose text contains `what`.
    fn wait_problem(&self, node: &str, what: &str) -> Problem {
        let reported = WAIT.until_ok(&format!("{node} to report: {what}"), || {
            let all = self.problems(node);
            all.iter().find(|problem| problem.text.contains(what)).cloned().ok_or(format!("{all:#?}"))
        });
        self.reported.borrow_mut().push(reported.printed());
        reported
    }

    /// Runs the suggested commands. Skips powered-off nodes, and `# only …` commands that do not match `case`.
    fn run_remedy(&self, asked: &str, problem: &Problem, case: &str) {
        for line in &problem.remedy {
            let named =
                NODES.iter().find_map(|node| Some((*node, line.strip_prefix(*node)?.strip_prefix("# ")?)));
            let (node, line) = named.unwrap_or((asked, line));
            let (command, comment) = line.split_once('#').unwrap_or((line, ""));
            let is_the_case = !case.is_empty() && comment.contains(case);
            let is_off = || self.lab.on(node, &["true"], "").unwrap().err.contains("is off");
            if (is_the_case || !comment.trim().starts_with("only ")) && !is_off() {
                eprintln!("{node}# {command}");
                self.run(node, command);
            }
        }
    }

    /// Waits for a problem, then runs the commands suggested for it.
    fn fix(&self, node: &str, what: &str, case: &str) {
        let reported = self.wait_problem(node, what);
        self.run_remedy(node, &reported, case);
    }

    /// Waits until no node reports a problem.
    fn wait_healthy(&self) {
        for node in NODES {
            WAIT.until_ok(&format!("{node} to be healthy"), || {
                let all = self.problems(node);
                if all.is_empty() { Ok(()) } else { Err(format!("{all:#?}")) }
            });
        }
    }

    fn cut_alice_off(&self) {
        self.lab.partition(&["--net", "repl", "alice", "|", "bob,charlie"]).unwrap();
        for (node, connected) in [("alice", 0), ("bob", 1), ("charlie", 1)] {
            self.wait_connections(node, connected, "Connected");
        }
    }

    /// Waits until `count` connections of a node are in this state.
    fn wait_connections(&self, node: &str, count: usize, state: &str) {
        WAIT.until_ok(&format!("{count} connections of {node}: {state}"), || {
            let states = self.lab.on(node, &["palisade", "drbdadm", "cstate", "r0"], "").unwrap().out;
            if states.matches(state).count() == count { Ok(()) } else { Err(states) }
        });
    }

    fn write(&self, node: &str) {
        self.run(node, "dd if=/dev/urandom of=/dev/drbd0 bs=4k count=1 oflag=direct status=none");
    }

    fn boot(&self, node: &str) {
        self.lab.order("start", &[node]).unwrap();
    }
}

#[test]
fn explain_prints_a_working_fix_for_each_problem() {
    let _turn = Turn::take().unwrap();
    let cluster = Cluster::new();
    disks(&cluster);
    connections(&cluster);
    engines(&cluster);
    frozen(&cluster);
    cut_off(&cluster);
    split_brain(&cluster);
    no_current_disk(&cluster);
    added_volume(&cluster);

    let page = std::fs::read_to_string(top().join("docs/operate.md")).unwrap();
    let (quotes, reported) = (quotes(&page), cluster.reported.into_inner());
    assert!(quotes.len() > 10, "{quotes:#?}");
    for quote in quotes {
        assert!(
            reported.contains(&quote),
            "docs/operate.md quotes:\n{quote}\nbut explain printed:\n{}",
            reported.join("\n")
        );
    }
}

#[test]
fn explain_names_a_split_brain_that_an_attach_finds() {
    let _turn = Turn::take().unwrap();
    let cluster = Cluster::new();
    cluster.run("bob", "palisade drbdadm disconnect r0 && palisade drbdadm primary --force r0");
    cluster.write("alice");
    cluster.write("bob");
    cluster.run(
        "bob",
        "palisade drbdadm secondary r0 && palisade drbdadm detach r0 && palisade drbdadm connect r0",
    );
    cluster.run("alice", "palisade drbdadm secondary r0");
    for node in ["alice", "charlie"] {
        cluster.run(node, "palisade drbdadm adjust r0");
    }
    cluster.wait_connections("bob", 2, "Connected");
    cluster.lab.on("bob", &["palisade", "drbdadm", "attach", "r0"], "").unwrap();
    cluster.fix("bob", "so it was detached again", "");
    cluster.wait_connections("bob", 2, "StandAlone");
    cluster.wait_problem("bob", "one side must be discarded");
    cluster.wait_problem("charlie", "one side must be discarded");
    cluster.fix("alice", "one side must be discarded", "");
    cluster.run("charlie", "palisade drbdadm adjust r0");
    cluster.wait_healthy();
}

#[test]
fn explain_names_a_reader_that_blocks_a_promotion() {
    let _turn = Turn::take().unwrap();
    let cluster = Cluster::new();
    cluster.run("alice", "mkfs.ext4 -q /dev/drbd0 && palisade drbdadm secondary r0");
    for node in NODES {
        cluster.run(node, "sed -i 's/auto-promote no;//' /etc/drbd.conf");
    }
    cluster.adjust();
    WAIT.until_ok("the device of bob", || {
        let ran = cluster.lab.on("bob", &["mount", "-o", "ro", "/dev/drbd0", "/mnt"], "").unwrap();
        if ran.success { Ok(()) } else { Err(ran.err) }
    });
    cluster.run("alice", "! palisade drbdadm primary r0");
    cluster.run("charlie", "! dd if=/dev/zero of=/dev/drbd0 bs=4k count=1 oflag=direct");
    for node in ["alice", "charlie"] {
        let declined = cluster.wait_problem(node, "bob declined the last promotion");
        assert!(declined.remedy[0].starts_with("bob# palisade explain r0"), "{declined:?}");
    }
    assert!(cluster.wait_problem("bob", "No other node can become Primary").text.contains("/mnt"));
    cluster.run("bob", "umount /mnt");
    // The engine learns of a close afterwards.
    WAIT.until_ok("a promotion", || {
        let ran = cluster.lab.on("alice", &["palisade", "drbdadm", "primary", "r0"], "").unwrap();
        if ran.success { Ok(()) } else { Err(ran.err) }
    });
    cluster.wait_healthy();
}

#[test]
fn explain_warns_of_a_fence_handler_that_can_end_the_guarantee() {
    let _turn = Turn::take().unwrap();
    let lab = Lab::up(2, &staged().unwrap(), &["--no-cluster", "--disk-size", "64M"]).unwrap();
    let cluster = Cluster { lab, reported: RefCell::default() };
    let pair = r#"resource r0 {
        net { fencing resource-and-stonith; }
        handlers { fence-peer "/usr/lib/palisade/crm-fence-peer.9.sh"; }
        device minor 0; disk /dev/vdb; meta-disk internal;
        on alice { node-id 0; address 10.43.71.11:7789; }
        on bob { node-id 1; address 10.43.71.12:7789; }
    }"#;
    for node in ["alice", "bob"] {
        cluster.lab.write(node, "/etc/drbd.conf", pair).unwrap();
        cluster.run(node, "palisade drbdadm create-md r0 && palisade drbdadm up r0");
    }
    cluster.run("alice", "palisade drbdadm wait-connect r0");
    cluster.run("alice", "palisade drbdadm new-current-uuid --clear-bitmap r0/0");
    let explain = || cluster.lab.on("alice", &["palisade", "explain", "r0"], "").unwrap();
    let warned = WAIT.until_ok("the guarantee", || {
        let ran = explain();
        if ran.out.contains("has the guarantee") { Ok(ran) } else { Err(ran.out) }
    });
    assert!(warned.success && warned.out.contains("add '--require-confirmed-peer'"), "{}", warned.out);

    cluster.run("alice", "sed -i 's/9.sh/& --require-confirmed-peer/' /etc/drbd.conf");
    cluster.run("alice", "palisade drbdadm adjust r0");
    assert_eq!(
        explain().out,
        "r0: Secondary, connected to all peers, and UpToDate. The resource has the guarantee.\n"
    );
}

fn disks(cluster: &Cluster) {
    cluster.run("bob", "palisade drbdadm detach r0");
    cluster.wait_problem("alice", "The disk on bob has failed");
    cluster.fix("bob", "The local disk has failed", "");
    cluster.wait_healthy();
    let replace = "dd if=/dev/zero of=/dev/vdb bs=1M count=64 status=none";
    cluster.run("bob", &format!("palisade drbdadm detach r0 && {replace}"));
    cluster.fix("alice", "The disk on bob has failed", "the disk is new");
    cluster.wait_healthy();

    // Until a scrub has seen it, bob's new copy does not count towards a majority.
    cluster.run("alice", "palisade volume scrub start r0 --wait");
    cluster.run("charlie", "palisade drbdadm down r0");
    cluster.run("charlie", "dd if=/dev/urandom of=/dev/vdb bs=4k seek=100 count=2 oflag=direct status=none");
    cluster.run("charlie", "palisade drbdadm up r0");
    cluster.wait_healthy();
    cluster.run("alice", "palisade drbdadm verify r0");
    cluster.fix("alice", "Online verify found", "");
    cluster.fix("charlie", "A scrub that finds nothing clears this warning", "");
    cluster.wait_healthy();
}

fn connections(cluster: &Cluster) {
    cluster.lab.power_cut("bob").unwrap();
    let away = cluster.wait_problem("alice", "bob is unreachable");
    cluster.boot("bob");
    cluster.run_remedy("alice", &away, "");
    cluster.wait_healthy();

    cluster.run("bob", "palisade drbdadm disconnect r0:alice");
    cluster.fix("bob", "is StandAlone", "");
    cluster.wait_healthy();

    cluster.run("alice", "palisade drbdadm pause-sync r0:bob");
    cluster.run("bob", "palisade drbdadm disconnect r0:alice");
    cluster.write("alice");
    cluster.run("bob", "palisade drbdadm connect r0:alice");
    cluster.fix("alice", "was paused manually", "");
    cluster.wait_healthy();
}

fn engines(cluster: &Cluster) {
    cluster.run("bob", "kill -KILL $(pgrep -x palisaded)");
    cluster.fix("bob", "was killed or has crashed", "");
    cluster.wait_healthy();

    cluster.run("bob", "kill -STOP $(pgrep -x palisaded)");
    let hangs = cluster.problems("bob").remove(0);
    // On a busy machine, the timeout for all engines may be noticed before that of the query.
    let timeouts = ["timed out after 5 s", "it is not accepting connections"];
    assert!(timeouts.iter().any(|timeout| hangs.text.contains(timeout)), "{hangs:?}");
    assert!(hangs.text.contains("Cannot query the engine"), "{hangs:?}");
    cluster.run_remedy("bob", &hangs, "it does not recover");
    cluster.wait_healthy();
}

fn frozen(cluster: &Cluster) {
    cluster.run("alice", "palisade drbdadm suspend-io r0");
    cluster.fix("alice", "suspended manually", "");
    cluster.wait_healthy();

    cluster.configure(&[("OPTIONS", "quorum majority; on-no-quorum suspend-io;")]);
    cluster.adjust();
    for node in ["bob", "charlie"] {
        cluster.lab.power_cut(node).unwrap();
        cluster.boot(node);
    }
    cluster.fix("alice", "I/O is suspended until enough nodes reconnect", "");
    cluster.wait_healthy();

    for node in NODES {
        cluster.run(node, "palisade drbdadm down r0");
    }
    cluster.run("bob", "palisade drbdadm up r0");
    cluster.fix("bob", "This node cannot be promoted until", "");
    cluster.wait_healthy();
    cluster.run("alice", "palisade drbdadm primary r0");

    let fencing =
        [("NET", "fencing resource-and-stonith;"), ("HANDLERS", "handlers { fence-peer /bin/false; }")];
    cluster.configure(&fencing);
    cluster.adjust();
    cluster.lab.power_cut("bob").unwrap();
    cluster.fix("alice", "is fenced or reconnects", "it is off");
    cluster.boot("bob");
    cluster.fix("alice", "bob is unreachable", "");
    cluster.wait_healthy();

    cluster.configure(&[("OPTIONS", "on-no-data-accessible suspend-io;")]);
    cluster.adjust();
    cluster.run("alice", "palisade drbdadm detach r0");
    for node in ["bob", "charlie"] {
        cluster.lab.power_cut(node).unwrap();
        cluster.boot(node);
    }
    cluster.fix("alice", "because no UpToDate disk is reachable", "");
    WAIT.until_ok("both nodes to be back", || {
        let all = cluster.problems("alice");
        let only_disks = all.iter().all(|problem| problem.about.starts_with("r0/"));
        if only_disks { Ok(()) } else { Err(format!("{all:#?}")) }
    });
    cluster.fix("alice", "The local disk has failed", "");
    cluster.wait_healthy();
}

fn cut_off(cluster: &Cluster) {
    for (policy, has_guarantee, says, case) in [
        ("io-error", true, "continued without it: bob, charlie", ""),
        ("suspend-io", true, "continued without it: bob, charlie", "still in use"),
        (
            "suspend-io; quorum-minimum-redundancy 2",
            false,
            "the peers continued without this Primary",
            "the peers took over",
        ),
    ] {
        let options = format!("quorum majority; on-no-quorum {policy};");
        cluster.configure(&[("OPTIONS", &options)]);
        cluster.adjust();
        WAIT.until_ok(&format!("the guarantee: {has_guarantee}"), || {
            let text = cluster.lab.on("alice", &["palisade", "explain", "r0"], "").unwrap().out;
            if text.contains("The resource has the guarantee") == has_guarantee { Ok(()) } else { Err(text) }
        });
        cluster.cut_alice_off();
        cluster.run("bob", "palisade drbdadm primary r0");
        cluster.write("bob");
        cluster.lab.order("heal", &[]).unwrap();
        if !has_guarantee {
            cluster.wait_connections("alice", 2, "StandAlone");
        }
        cluster.fix("alice", says, case);
        cluster.wait_healthy();
        cluster.run("bob", "palisade drbdadm secondary r0");
        cluster.run("alice", "palisade drbdadm primary r0");
    }
}

fn split_brain(cluster: &Cluster) {
    cluster.configure(&[]);
    cluster.adjust();
    cluster.cut_alice_off();
    cluster.run("bob", "palisade drbdadm primary --force r0");
    cluster.write("alice");
    cluster.write("bob");
    cluster.lab.order("heal", &[]).unwrap();
    cluster.wait_connections("alice", 2, "StandAlone");
    cluster.fix("alice", "Split brain", "");
    cluster.wait_healthy();
}

fn no_current_disk(cluster: &Cluster) {
    for node in ["bob", "charlie"] {
        cluster.run(node, "palisade drbdadm pause-sync r0 && palisade drbdadm invalidate r0");
    }
    cluster.lab.power_cut("alice").unwrap();
    for node in ["bob", "charlie"] {
        cluster.run(node, "palisade drbdadm resume-sync r0");
    }
    let inconsistent = cluster.wait_problem("bob", "The local disk is Inconsistent");
    cluster.boot("alice");
    cluster.run_remedy("bob", &inconsistent, "");
    cluster.wait_healthy();

    for is_permanently_lost in [false, true] {
        cluster.run("alice", "palisade drbdadm primary r0");
        for node in ["bob", "charlie"] {
            cluster.run(node, "palisade drbdadm down r0");
        }
        cluster.write("alice");
        cluster.lab.power_cut("alice").unwrap();
        for node in ["bob", "charlie"] {
            cluster.run(node, "palisade drbdadm up r0");
        }
        let outdated = cluster.wait_problem("bob", "newer data than this node: alice.");
        if is_permanently_lost {
            cluster.run_remedy("bob", &outdated, "permanently lost");
            cluster.wait_problem("bob", "Redundancy is reduced");
            cluster.write("bob");
            cluster.boot("alice");
            // As the page says: its old data must not come back.
            cluster.run("alice", "palisade drbdadm create-md --force r0 && palisade drbdadm up r0");
        } else {
            cluster.boot("alice");
            cluster.run_remedy("bob", &outdated, "");
        }
        cluster.wait_healthy();
    }
    cluster.run("bob", "palisade drbdadm secondary r0");
}

fn added_volume(cluster: &Cluster) {
    cluster.configure(&[("VOLUME", SECOND_VOLUME)]);
    for node in NODES {
        // The disk has no metadata yet.
        let _ = cluster.lab.on(node, &["palisade", "drbdadm", "adjust", "r0"], "").unwrap();
        let new = cluster.problems(node).into_iter().find(|problem| problem.about == "r0/1").unwrap();
        cluster.run_remedy(node, &new, "the disk is new");
    }
    let new = WAIT.until_ok("the new volume", || {
        let all = cluster.problems("alice");
        let found = all.iter().find(|problem| problem.text.contains("no data yet"));
        found.cloned().ok_or(format!("{all:#?}"))
    });
    cluster.run_remedy("alice", &new, "");
    cluster.wait_healthy();
}
