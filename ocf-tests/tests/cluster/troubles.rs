//! Each trouble that docs/operate.md describes, on real nodes: it is made, `palisade explain` is asked, what it says is typed
//! where it says, and the trouble is gone. What the page quotes was printed here.
#![allow(clippy::unwrap_used, clippy::panic)]

use palisade_ocf_tests::{Lab, Turn, staged, top};
use serde::Deserialize;
use std::cell::RefCell;
use std::time::{Duration, Instant};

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
    troubles: Vec<Trouble>,
}

#[derive(Clone, Debug, Deserialize)]
struct Trouble {
    about: String,
    text: String,
    remedy: Vec<String>,
}

impl Trouble {
    /// As `palisade explain` prints it, in one line.
    fn printed(&self) -> String {
        one_line(&format!("{}: {} {}", self.about, self.text, self.remedy.join(" ")))
    }
}

fn one_line(text: &str) -> String {
    text.split_whitespace().collect::<Vec<_>>().join(" ")
}

fn until<T>(what: &str, mut found: impl FnMut() -> Result<T, String>) -> T {
    let end = Instant::now() + Duration::from_secs(120);
    loop {
        match found() {
            Ok(found) => return found,
            Err(seen) => assert!(Instant::now() < end, "waited in vain for: {what}\n{seen}"),
        }
        std::thread::sleep(Duration::from_millis(200));
    }
}

/// What a page quotes of `palisade explain`, each trouble in one line.
fn quotes(page: &str) -> Vec<String> {
    let mut quotes: Vec<String> = Vec::new();
    let mut is_open = false;
    for line in page.lines() {
        let code = line.strip_prefix("    ").filter(|code| !is_prompt(code));
        match (code, quotes.last_mut()) {
            (Some(code), _) if begins_trouble(code) => {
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

fn begins_trouble(code: &str) -> bool {
    let about = code.split(' ').next().unwrap_or_default();
    about.starts_with("r0") && about.ends_with(':')
}

struct Site {
    lab: Lab,
    /// What the nodes said.
    told: RefCell<Vec<String>>,
}

impl Site {
    /// Three current replicas, with alice as Primary.
    fn new() -> Self {
        let options = ["--no-cluster", "--disk-size", "64M", "--disks", "2"];
        let site = Self { lab: Lab::up(3, &staged().unwrap(), &options).unwrap(), told: RefCell::default() };
        site.configure(&[]);
        for node in NODES {
            site.run(node, "palisade drbdadm create-md r0");
            site.end(node, "does not run", "");
        }
        site.end("alice", "Its disk has no data yet", "");
        site.is_well();
        site
    }

    fn run(&self, node: &str, command: &str) {
        let ran = self.lab.on(node, &["sh", "-c", command], "").unwrap();
        assert!(ran.success, "{node}# {command}\n{}{}", ran.out, ran.err);
    }

    /// Gives all nodes another configuration.
    fn configure(&self, changes: &[(&str, &str)]) {
        let all = ["OPTIONS", "NET", "HANDLERS", "VOLUME"];
        let text = changes.iter().fold(CONFIGURATION.to_owned(), |text, (at, new)| text.replace(at, new));
        let text = all.iter().fold(text, |text, at| text.replace(at, ""));
        NODES.iter().for_each(|node| self.lab.write(node, "/etc/drbd.conf", &text).unwrap());
    }

    fn adjust(&self) {
        NODES.iter().for_each(|node| self.run(node, "palisade drbdadm adjust r0"));
    }

    fn troubles(&self, node: &str) -> Vec<Trouble> {
        let ran = self.lab.on(node, &["palisade", "explain", "--json", "r0"], "").unwrap();
        let mut all: Vec<Explained> =
            serde_json::from_str(&ran.out).unwrap_or_else(|e| panic!("{node}: {e}\n{}{}", ran.out, ran.err));
        all.remove(0).troubles
    }

    /// Waits until a node tells of this trouble.
    fn told(&self, node: &str, what: &str) -> Trouble {
        let told = until(&format!("{node} to say: {what}"), || {
            let all = self.troubles(node);
            all.iter().find(|trouble| trouble.text.contains(what)).cloned().ok_or(format!("{all:#?}"))
        });
        self.told.borrow_mut().push(told.printed());
        told
    }

    /// Types what a node said. A command for one case alone is typed if that is the case, and none on a node that is off.
    fn type_in(&self, asked: &str, trouble: &Trouble, case: &str) {
        for line in &trouble.remedy {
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

    /// Does what a node says about a trouble.
    fn end(&self, node: &str, what: &str, case: &str) {
        let told = self.told(node, what);
        self.type_in(node, &told, case);
    }

    /// Waits until no node has anything to say.
    fn is_well(&self) {
        for node in NODES {
            until(&format!("{node} to be well"), || {
                let all = self.troubles(node);
                if all.is_empty() { Ok(()) } else { Err(format!("{all:#?}")) }
            });
        }
    }

    fn cut_alice_off(&self) {
        self.lab.partition(&["--net", "repl", "alice", "|", "bob,charlie"]).unwrap();
        for (node, connected) in [("alice", 0), ("bob", 1), ("charlie", 1)] {
            self.has_connections(node, connected, "Connected");
        }
    }

    /// Waits until so many connections of a node are in this state.
    fn has_connections(&self, node: &str, count: usize, state: &str) {
        until(&format!("{count} connections of {node}: {state}"), || {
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
fn explain_says_what_ends_each_trouble() {
    let _turn = Turn::take().unwrap();
    let site = Site::new();
    disks(&site);
    connections(&site);
    engines(&site);
    frozen(&site);
    cut_off(&site);
    split_brain(&site);
    no_current_disk(&site);
    added_volume(&site);

    let page = std::fs::read_to_string(top().join("docs/operate.md")).unwrap();
    let (quotes, told) = (quotes(&page), site.told.into_inner());
    assert!(quotes.len() > 10, "{quotes:#?}");
    for quote in quotes {
        assert!(
            told.contains(&quote),
            "docs/operate.md quotes:\n{quote}\nbut this was said:\n{}",
            told.join("\n")
        );
    }
}

#[test]
fn explain_names_a_split_brain_that_an_attach_finds() {
    let _turn = Turn::take().unwrap();
    let site = Site::new();
    site.run("bob", "palisade drbdadm disconnect r0 && palisade drbdadm primary --force r0");
    site.write("alice");
    site.write("bob");
    site.run(
        "bob",
        "palisade drbdadm secondary r0 && palisade drbdadm detach r0 && palisade drbdadm connect r0",
    );
    site.run("alice", "palisade drbdadm secondary r0");
    for node in ["alice", "charlie"] {
        site.run(node, "palisade drbdadm adjust r0");
    }
    site.has_connections("bob", 2, "Connected");
    site.lab.on("bob", &["palisade", "drbdadm", "attach", "r0"], "").unwrap();
    site.end("bob", "so this one was detached again", "");
    site.has_connections("bob", 2, "StandAlone");
    site.told("bob", "one side has to be given up");
    site.told("charlie", "one side has to be given up");
    site.end("alice", "one side has to be given up", "");
    site.run("charlie", "palisade drbdadm adjust r0");
    site.is_well();
}

#[test]
fn explain_names_a_reader_that_blocks_a_promotion() {
    let _turn = Turn::take().unwrap();
    let site = Site::new();
    site.run("alice", "mkfs.ext4 -q /dev/drbd0 && palisade drbdadm secondary r0");
    for node in NODES {
        site.run(node, "sed -i 's/auto-promote no;//' /etc/drbd.conf");
    }
    site.adjust();
    until("the device of bob", || {
        let ran = site.lab.on("bob", &["mount", "-o", "ro", "/dev/drbd0", "/mnt"], "").unwrap();
        if ran.success { Ok(()) } else { Err(ran.err) }
    });
    site.run("alice", "! palisade drbdadm primary r0");
    site.run("charlie", "! dd if=/dev/zero of=/dev/drbd0 bs=4k count=1 oflag=direct");
    for node in ["alice", "charlie"] {
        let declined = site.told(node, "bob declined the last promotion");
        assert!(declined.remedy[0].starts_with("bob# palisade explain r0"), "{declined:?}");
    }
    assert!(site.told("bob", "No other node can become Primary").text.contains("/mnt"));
    site.run("bob", "umount /mnt");
    // The engine learns of a close afterwards.
    until("a promotion", || {
        let ran = site.lab.on("alice", &["palisade", "drbdadm", "primary", "r0"], "").unwrap();
        if ran.success { Ok(()) } else { Err(ran.err) }
    });
    site.is_well();
}

fn disks(site: &Site) {
    site.run("bob", "palisade drbdadm detach r0");
    site.told("alice", "The disk of bob has failed");
    site.end("bob", "Its disk has failed", "");
    site.is_well();
    let replace = "dd if=/dev/zero of=/dev/vdb bs=1M count=64 status=none";
    site.run("bob", &format!("palisade drbdadm detach r0 && {replace}"));
    site.end("alice", "The disk of bob has failed", "the disk is new");
    site.is_well();

    site.run("charlie", "palisade drbdadm down r0");
    site.run("charlie", "dd if=/dev/urandom of=/dev/vdb bs=4k seek=100 count=2 oflag=direct status=none");
    site.run("charlie", "palisade drbdadm up r0");
    site.is_well();
    site.run("alice", "palisade drbdadm verify r0");
    site.end("alice", "as a verify has found", "");
    site.is_well();
}

fn connections(site: &Site) {
    site.lab.power_cut("bob").unwrap();
    let away = site.told("alice", "bob does not answer");
    site.boot("bob");
    site.type_in("alice", &away, "");
    site.is_well();

    site.run("bob", "palisade drbdadm disconnect r0:alice");
    site.end("bob", "was given up", "");
    site.is_well();

    site.run("alice", "palisade drbdadm pause-sync r0:bob");
    site.run("bob", "palisade drbdadm disconnect r0:alice");
    site.write("alice");
    site.run("bob", "palisade drbdadm connect r0:alice");
    site.end("alice", "was paused by hand", "");
    site.is_well();
}

fn engines(site: &Site) {
    site.run("bob", "kill -KILL $(pgrep -x palisaded)");
    site.end("bob", "was killed or has crashed", "");
    site.is_well();

    site.run("bob", "kill -STOP $(pgrep -x palisaded)");
    let asked = Instant::now();
    let hangs = site.troubles("bob").remove(0);
    assert!(asked.elapsed() < Duration::from_secs(30), "{:?}", asked.elapsed());
    assert!(hangs.text.contains("cannot be asked"), "{hangs:?}");
    site.type_in("bob", &hangs, "it stays so");
    site.is_well();
}

fn frozen(site: &Site) {
    site.run("alice", "palisade drbdadm suspend-io r0");
    site.end("alice", "suspended by hand", "");
    site.is_well();

    site.configure(&[("OPTIONS", "quorum majority; on-no-quorum suspend-io;")]);
    site.adjust();
    for node in ["bob", "charlie"] {
        site.lab.power_cut(node).unwrap();
        site.boot(node);
    }
    site.end("alice", "Its I/O waits until enough are back", "");
    site.is_well();

    for node in NODES {
        site.run(node, "palisade drbdadm down r0");
    }
    site.run("bob", "palisade drbdadm up r0");
    site.end("bob", "It cannot be promoted until", "");
    site.is_well();
    site.run("alice", "palisade drbdadm primary r0");

    let fencing =
        [("NET", "fencing resource-and-stonith;"), ("HANDLERS", "handlers { fence-peer /bin/false; }")];
    site.configure(&fencing);
    site.adjust();
    site.lab.power_cut("bob").unwrap();
    site.end("alice", "is fenced or back", "it is off");
    site.boot("bob");
    site.end("alice", "bob does not answer", "");
    site.is_well();

    site.configure(&[("OPTIONS", "on-no-data-accessible suspend-io;")]);
    site.adjust();
    site.run("alice", "palisade drbdadm detach r0");
    for node in ["bob", "charlie"] {
        site.lab.power_cut(node).unwrap();
        site.boot(node);
    }
    site.end("alice", "because no disk with current data is connected", "");
    until("both nodes to be back", || {
        let all = site.troubles("alice");
        let only_disks = all.iter().all(|trouble| trouble.about.starts_with("r0/"));
        if only_disks { Ok(()) } else { Err(format!("{all:#?}")) }
    });
    site.end("alice", "Its disk has failed", "");
    site.is_well();
}

fn cut_off(site: &Site) {
    for (policy, has_guarantee, says, case) in [
        ("io-error", true, "went on without it: bob, charlie", ""),
        ("suspend-io", true, "went on without it: bob, charlie", "still in use"),
        (
            "suspend-io; quorum-minimum-redundancy 2",
            false,
            "others went on without this Primary",
            "others went on",
        ),
    ] {
        let options = format!("quorum majority; on-no-quorum {policy};");
        site.configure(&[("OPTIONS", &options)]);
        site.adjust();
        until(&format!("the guarantee: {has_guarantee}"), || {
            let text = site.lab.on("alice", &["palisade", "explain", "r0"], "").unwrap().out;
            if text.contains("It has the guarantee") == has_guarantee { Ok(()) } else { Err(text) }
        });
        site.cut_alice_off();
        site.run("bob", "palisade drbdadm primary r0");
        site.write("bob");
        site.lab.order("heal", &[]).unwrap();
        if !has_guarantee {
            site.has_connections("alice", 2, "StandAlone");
        }
        site.end("alice", says, case);
        site.is_well();
        site.run("bob", "palisade drbdadm secondary r0");
        site.run("alice", "palisade drbdadm primary r0");
    }
}

fn split_brain(site: &Site) {
    site.configure(&[]);
    site.adjust();
    site.cut_alice_off();
    site.run("bob", "palisade drbdadm primary --force r0");
    site.write("alice");
    site.write("bob");
    site.lab.order("heal", &[]).unwrap();
    site.has_connections("alice", 2, "StandAlone");
    site.end("alice", "Split brain", "");
    site.is_well();
}

fn no_current_disk(site: &Site) {
    for node in ["bob", "charlie"] {
        site.run(node, "palisade drbdadm pause-sync r0 && palisade drbdadm invalidate r0");
    }
    site.lab.power_cut("alice").unwrap();
    for node in ["bob", "charlie"] {
        site.run(node, "palisade drbdadm resume-sync r0");
    }
    let inconsistent = site.told("bob", "Its disk is Inconsistent");
    site.boot("alice");
    site.type_in("bob", &inconsistent, "");
    site.is_well();

    for is_lost_for_good in [false, true] {
        site.run("alice", "palisade drbdadm primary r0");
        for node in ["bob", "charlie"] {
            site.run(node, "palisade drbdadm down r0");
        }
        site.write("alice");
        site.lab.power_cut("alice").unwrap();
        for node in ["bob", "charlie"] {
            site.run(node, "palisade drbdadm up r0");
        }
        let outdated = site.told("bob", "newer data than this one: alice.");
        if is_lost_for_good {
            site.type_in("bob", &outdated, "lost for good");
            site.told("bob", "There is one copy, or one vote, less");
            site.write("bob");
            site.boot("alice");
            // As the page says: its old data must not come back.
            site.run("alice", "palisade drbdadm create-md --force r0 && palisade drbdadm up r0");
        } else {
            site.boot("alice");
            site.type_in("bob", &outdated, "");
        }
        site.is_well();
    }
    site.run("bob", "palisade drbdadm secondary r0");
}

fn added_volume(site: &Site) {
    site.configure(&[("VOLUME", SECOND_VOLUME)]);
    for node in NODES {
        // The disk has no metadata yet.
        let _ = site.lab.on(node, &["palisade", "drbdadm", "adjust", "r0"], "").unwrap();
        let new = site.troubles(node).into_iter().find(|trouble| trouble.about == "r0/1").unwrap();
        site.type_in(node, &new, "the disk is new");
    }
    let new = until("the new volume", || {
        let all = site.troubles("alice");
        let found = all.iter().find(|trouble| trouble.text.contains("no data yet"));
        found.cloned().ok_or(format!("{all:#?}"))
    });
    site.type_in("alice", &new, "");
    site.is_well();
}
