//! Compares what we print with what was recorded, field by field.

use std::collections::BTreeMap;

/// Fields whose value differs between two runs of the same kernel, and why.
const MOVING: &[(&str, &str)] = &[
    ("received", "counts what was repeated on the way, too"),
    ("sent", "same"),
    ("read", "includes metadata the engine keeps in memory"),
    ("written", "same"),
    ("al-writes", "the activity log is written in transactions of several extents"),
    ("bm-writes", "the bitmap is written in runs"),
    ("upper-pending", "what is on its way at this moment"),
    ("lower-pending", "same"),
    ("pending", "same"),
    ("unacked", "same"),
    ("ap-in-flight", "same"),
    ("rs-in-flight", "same"),
    ("al-suspended", "while an attach is not over"),
    ("congested", "sockets of another kind"),
    ("done", "progress at this moment"),
    ("eta", "same"),
    ("dbdt1", "same"),
];

/// Keys that drbd-utils prints since 9.26 to 9.29 (the recordings are from 9.22), and one that only the bundled engine
/// has.
const ADDED: &[&str] = &["open", "tls", "waits-for"];

fn moves(key: &str) -> bool {
    MOVING.iter().any(|(k, _)| *k == key)
}

/// `key:value` words; a word without colon is all key.
fn tokens(text: &str) -> Vec<(String, String)> {
    text.split_ascii_whitespace()
        .map(|word| word.split_once(':').unwrap_or((word, "")))
        .filter(|(key, _)| !ADDED.contains(key))
        .map(|(key, value)| (key.to_owned(), value.to_owned()))
        .collect()
}

/// Counters of a resync that runs do not compare.
fn syncing(text: &str) -> bool {
    ["Sync", "PausedSync", "Verify"].iter().any(|s| text.contains(&format!("replication:{s}")))
}

/// Differences of two `status` texts: object words and keys in order, values but the moving ones.
pub fn status_text(want: &str, got: &str) -> Vec<String> {
    let (w, g) = (tokens(want), tokens(got));
    let bits_move = syncing(want);
    let mut out = Vec::new();
    // What stands where is said by names before it.
    let mut place = String::new();
    for i in 0..w.len().max(g.len()) {
        let none = (String::new(), "(nothing)".to_owned());
        let (a, b) = (w.get(i).unwrap_or(&none), g.get(i).unwrap_or(&none));
        if a.1.is_empty() {
            place = a.0.clone();
        }
        if a.0 != b.0 {
            out.push(format!("{place}: want {}:{}, got {}:{}", a.0, a.1, b.0, b.1));
            break;
        }
        if a.1 != b.1 && !moves(&a.0) && !(bits_move && a.0 == "out-of-sync") {
            out.push(format!("{place}: {}: want {}, got {}", a.0, a.1, b.1));
        }
    }
    out
}

/// Differences of two `status --json` texts, line by line.
pub fn status_json(want: &str, got: &str) -> Vec<String> {
    let mut skipping = false;
    let lines = |text: &str| -> Vec<String> { text.lines().map(str::to_owned).collect() };
    let w = lines(want);
    let g: Vec<String> = lines(got)
        .into_iter()
        .filter(|line| {
            let key = key_of(line);
            if key == "paths" {
                skipping = true;
            }
            let keep = !skipping && !ADDED.contains(&key);
            if skipping && line.ends_with("} ],") {
                skipping = false;
            }
            keep
        })
        .collect();
    let bits_move = want.contains("\"has-sync-details\": true");
    let mut out = Vec::new();
    for i in 0..w.len().max(g.len()) {
        let (a, b) = (w.get(i).map_or("", String::as_str), g.get(i).map_or("", String::as_str));
        if key_of(a) != key_of(b) {
            out.push(format!("json: want {a}, got {b}"));
            break;
        }
        let key = key_of(a);
        let progress = bits_move
            && (key.starts_with("rs-")
                || key.starts_with("db")
                || ["out-of-sync", "percent-in-sync", "percent-resync-done", "want"].contains(&key)
                || key == "estimated-seconds-to-finish");
        if a != b && !moves(key) && !progress {
            out.push(format!("json: want {}, got {}", a.trim(), b.trim()));
        }
    }
    out
}

fn key_of(line: &str) -> &str {
    let line = line.trim_start();
    line.strip_prefix('"').and_then(|l| l.split_once('"')).map_or(line, |(key, _)| key)
}

/// Which of our generation identifiers stands for which recorded one.
#[derive(Default, Clone)]
pub struct Uuids {
    pairs: Vec<(u64, u64)>,
}

/// The lowest bit says Primary.
const PRIMARY: u64 = 1;
/// Identifier of a fresh disk.
const JUST_CREATED: u64 = 4;

impl Uuids {
    /// Differences of two `show-gi` texts: identifiers are the same where the recorded ones are, flags are
    /// equal, everything around is equal.
    pub fn show_gi(&mut self, want: &str, got: &str) -> Vec<String> {
        let (w, g): (Vec<&str>, Vec<&str>) = (want.trim().lines().collect(), got.trim().lines().collect());
        let mut out = Vec::new();
        if w.len() != g.len() {
            return vec![format!("show-gi: want {} lines, got {}: {got}", w.len(), g.len())];
        }
        for (a, b) in w.iter().zip(&g) {
            let (fa, fb): (Vec<&str>, Vec<&str>) = (a.split(':').collect(), b.split(':').collect());
            if fa.len() < 16 || fb.len() != fa.len() {
                if a != b {
                    out.push(format!("show-gi: want {a}, got {b}"));
                }
                continue;
            }
            // Which of two fresh disks remembers the generation before the first is chance, and so is the rest
            // of the history.
            let same = (0..2).all(|i| self.same(fa[i], fb[i])) && fa[4..] == fb[4..];
            if !same {
                out.push(format!("show-gi: want {a}, got {b}"));
            }
        }
        out
    }

    fn same(&mut self, want: &str, got: &str) -> bool {
        // The kernel has the bit of a Primary in the generations it began; ours in the one it writes to.
        let parse = |t: &str| u64::from_str_radix(t, 16).unwrap() & !PRIMARY;
        let (w, g) = (parse(want), parse(got));
        if w <= JUST_CREATED || g <= JUST_CREATED {
            return w == g;
        }
        if let Some(pair) = self.pairs.iter().find(|(a, b)| *a == w || *b == g) {
            return *pair == (w, g);
        }
        self.pairs.push((w, g));
        true
    }
}

/// Options of `show --show-defaults` that drbd-utils 9.22 does not know, and the connection state it prints
/// another way.
const YOUNGER_OPTIONS: &[&str] = &[
    "_cstate",
    "load-balance-paths",
    "tls",
    "tls-keyring",
    "tls-privkey",
    "tls-certificate",
    "rdma-ctrl-rcvbuf-size",
    "rdma-ctrl-sndbuf-size",
    "resync-without-replication",
    "peer-tiebreaker",
    "drbd8-api-compatibility",
    "max-bio-size",
    "block-size",
    "discard-granularity",
];

/// Differences of two `show` texts.
pub fn show(want: &str, got: &str) -> Vec<String> {
    let known = |line: &&str| {
        let word = line.split_whitespace().next().unwrap_or_default().trim_end_matches(';');
        !YOUNGER_OPTIONS.contains(&word) && word != "_is_standalone"
    };
    let split = |text: &str| -> Vec<String> {
        let lines: Vec<String> = text.trim().lines().filter(known).map(str::to_owned).collect();
        let at = |i: usize| lines.get(i).map_or("", |l| l.trim());
        // What is left of a section that had younger options only.
        let opens = |i: usize| at(i) == "disk {" && at(i + 1) == "}";
        let kept = (0..lines.len()).filter(|i| !(opens(*i) || *i > 0 && opens(*i - 1)));
        kept.filter_map(|i| lines.get(i).cloned()).collect()
    };
    let (w, g) = (split(want), split(got));
    if w == g {
        return Vec::new();
    }
    let missing = w.iter().filter(|l| !g.contains(l)).map(|l| format!("show: missing {l:?}"));
    let extra = g.iter().filter(|l| !w.contains(l)).map(|l| format!("show: besides {l:?}"));
    let out: Vec<String> = missing.chain(extra).collect();
    if out.is_empty() { vec![format!("show: another order: {got}")] } else { out }
}

/// Differences of two texts, line by line.
pub fn lines(what: &str, want: &[String], got: &[String]) -> Vec<String> {
    // There is no kernel here that could say more.
    let ours = |line: &str| line.replace("additional info from kernel:", "additional info:");
    (0..want.len().max(got.len()))
        .filter_map(|i| {
            let a = want.get(i).map_or("(nothing)".to_owned(), |l| ours(l));
            let b = got.get(i).map_or("(nothing)", |l| l);
            (a != b).then(|| format!("{what}: want {a:?}, got {b:?}"))
        })
        .collect()
}

/// Words of an event line that name the object.
const IDENTITY: &[&str] =
    &["name", "peer-node-id", "conn-name", "volume", "minor", "local", "peer", "helper", "status"];

/// For every object the states it went through, counters and progress left out.
pub fn histories(events: &[String]) -> BTreeMap<String, Vec<String>> {
    let mut now: BTreeMap<String, BTreeMap<String, String>> = BTreeMap::new();
    let mut out: BTreeMap<String, Vec<String>> = BTreeMap::new();
    for line in events {
        let mut words = line.split(' ').skip(1);
        let (Some(action), Some(kind)) = (words.next(), words.next()) else { continue };
        if kind == "-" {
            continue;
        }
        let mut object = kind.to_owned();
        let mut values = Vec::new();
        for (key, value) in words.filter_map(|w| w.split_once(':')) {
            if kind != "helper" && IDENTITY.contains(&key) {
                if key != "minor" {
                    object.push_str(&format!(" {key}:{value}"));
                }
            } else if !(moves(key)
                || ADDED.contains(&key)
                || ["out-of-sync", "size", "blocked", "write-ordering", "backing_dev"].contains(&key))
            {
                values.push((key.to_owned(), value.to_owned()));
            }
        }
        if kind == "helper" {
            // Runs about different peers are in no order.
            let of = |(k, v): &(String, String)| (k != "status").then(|| format!(" {k}:{v}"));
            object.extend(values.iter().filter_map(of));
        }
        let history = out.entry(object.clone()).or_default();
        if kind == "helper" {
            let status = values.iter().find(|(k, _)| k == "status").map_or("", |(_, v)| v);
            history.push(format!("{action} {status}"));
        } else if action == "destroy" {
            now.remove(&object);
            history.push("destroy".to_owned());
        } else {
            let state = now.entry(object).or_default();
            state.extend(values);
            let words: Vec<String> = state.iter().map(|(k, v)| format!("{k}:{v}")).collect();
            let text = settled(&words.join(" "));
            if history.last() != Some(&text) {
                history.push(text);
            }
        }
    }
    out.values_mut().for_each(shorten);
    out
}

/// Makes equal what differs for an instant only: how a connection broke (a machine without power says nothing, a dead
/// process closes its sockets), and the disk states on the way to a resync.
fn settled(text: &str) -> String {
    let text = text.replace("NetworkFailure", "BrokenPipe").replace("ProtocolError", "BrokenPipe");
    let text = text.replace("StartingSyncS", "WFBitMapS").replace("StartingSyncT", "WFBitMapT");
    if !text.contains("replication:WFBitMap") {
        return text.replace(
            "peer-disk:Outdated replication:PausedSyncS",
            "peer-disk:Inconsistent replication:PausedSyncS",
        );
    }
    let words = text.split(' ').map(|w| if w.starts_with("peer-disk:") { "peer-disk:-" } else { w });
    words.collect::<Vec<_>>().join(" ")
}

/// What an object is before anything was done with it.
const BEGINNINGS: &[&str] = &[
    "may_promote:no promotion_score:0 role:Secondary",
    "disk:Diskless ",
    "disk:Attaching ",
    "connection:StandAlone ",
    "connection:Unconnected ",
    "peer-disk:DUnknown replication:Off",
    "established:no",
];

/// Differences of two histories of one object: each state that only one of them has.
///
/// Two differences are chance and left out:
/// - Our history may begin later, because the reader of events finds a new engine an instant after its start. It does
///   not begin after Connecting or the first attach.
/// - With `steps` (a resource or a disk), the recording may have one more state between two common ones, or one more and
///   the return to the state before.
pub fn history(want: &[String], got: &[String], steps: bool) -> Vec<String> {
    let begins = |s: &&String| BEGINNINGS.iter().any(|b| s.contains(b));
    let early = want.iter().take_while(begins).count();
    let late = (0..=early).find(|n| want.get(*n) == got.first()).unwrap_or(0);
    let all = diff(&want[late..], got);
    let mut out = Vec::new();
    let mut before = None;
    let mut runs = all.chunk_by(|a, b| a.0 == b.0).peekable();
    while let Some(run) = runs.next() {
        let (side, state) = run[run.len() - 1];
        let instant = steps
            && before.is_some()
            && runs.peek().is_some()
            && (run.len() == 1 || run.len() == 2 && before == Some(state));
        match side {
            Side::Both => before = Some(state),
            Side::Recorded if instant => {}
            Side::Recorded => out.extend(run.iter().map(|(_, s)| format!("only recorded: {s}"))),
            Side::Ours => out.extend(run.iter().map(|(_, s)| format!("only ours: {s}"))),
        }
    }
    out
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Side {
    Both,
    Recorded,
    Ours,
}

/// The longest common subsequence, and what is between its parts.
fn diff<'a>(a: &'a [String], b: &'a [String]) -> Vec<(Side, &'a str)> {
    let mut longest = vec![vec![0; b.len() + 1]; a.len() + 1];
    for i in (0..a.len()).rev() {
        for j in (0..b.len()).rev() {
            longest[i][j] = if a[i] == b[j] {
                longest[i + 1][j + 1] + 1
            } else {
                longest[i + 1][j].max(longest[i][j + 1])
            };
        }
    }
    let (mut i, mut j) = (0, 0);
    let mut out = Vec::new();
    while i < a.len() || j < b.len() {
        if i < a.len() && j < b.len() && a[i] == b[j] {
            out.push((Side::Both, a[i].as_str()));
            (i, j) = (i + 1, j + 1);
        } else if i < a.len() && (j == b.len() || longest[i + 1][j] >= longest[i][j + 1]) {
            out.push((Side::Recorded, a[i].as_str()));
            i += 1;
        } else {
            out.push((Side::Ours, b[j].as_str()));
            j += 1;
        }
    }
    out
}

/// Leaves out what is chance when both sides go down at once: the states of the connection after Connected, and repeated
/// calls of a handler. On a slow machine, the second call can begin before the first one has ended.
fn shorten(history: &mut Vec<String>) {
    if history.last().is_some_and(|h| h == "destroy")
        && let Some(last) = history.iter().rposition(|h| h.starts_with("connection:Connected "))
    {
        history.truncate(last + 1);
        history.push("destroy".to_owned());
    }
    for at in 0..history.len().saturating_sub(2) {
        if history[at].starts_with("call ") && history[at] == history[at + 1] {
            history.swap(at + 1, at + 2);
        }
    }
    let mut at = 0;
    while at + 3 < history.len() {
        let calls = history[at].starts_with("call ") && history[at..at + 2] == history[at + 2..at + 4];
        if calls {
            history.drain(at..at + 2);
        } else {
            at += 1;
        }
    }
}

/// Whether a snapshot was taken in the middle of something that is over soon.
pub fn is_instant(text: &str) -> bool {
    let instants = [
        "replication:SyncSource",
        "replication:SyncTarget",
        "replication:WFBitMap",
        "replication:StartingSync",
        "connection:ProtocolError",
        "connection:NetworkFailure",
        "connection:Disconnecting",
        "\"Disconnecting\"",
        "\"SyncSource\"",
        "\"SyncTarget\"",
        "\"WFBitMap",
        "\"StartingSync",
    ];
    instants.iter().any(|i| text.contains(i))
}
