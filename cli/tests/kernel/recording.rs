//! One recorded scenario: its steps, configurations, snapshots and events.

use std::collections::BTreeMap;

const PACKED: &[u8] = include_bytes!("recorded.tar.zst");

/// The files of a scenario by name.
pub struct Recording {
    name: String,
    files: BTreeMap<String, String>,
}

/// What happened next.
#[derive(Debug, Clone)]
pub enum Step {
    /// A node's configuration is that text from now on.
    Configure { node: String, text: String },
    /// A command, its output and its exit status.
    Run { node: String, line: String, output: Vec<String>, rc: i32 },
    /// A command that goes on in the background.
    Background { node: String, line: String },
    /// Seconds passed.
    Sleep(f64),
    /// All patterns were found in the status of the node.
    Wait { node: String, patterns: Vec<String> },
    /// The state of all nodes was written down under that name.
    Snapshot(String),
    /// Packets between the first and the others are dropped, or pass again.
    Link { a: String, others: Vec<String>, up: bool },
    /// The node lost its power.
    Kill(String),
    /// The node has power again.
    Start(String),
    /// From now on a handler of the node ends with that status, after so many seconds.
    Handler { node: String, name: String, code: i32, seconds: u64 },
    /// So many bytes of the node's first device were compared with the other nodes'.
    Data { node: String, bytes: u64 },
}

impl Recording {
    pub fn open(name: &str) -> Self {
        let mut files = BTreeMap::new();
        for (path, text) in palisade_testing::unpack(PACKED) {
            if let Some(file) = path.strip_prefix(&format!("{name}/")) {
                files.insert(file.to_owned(), String::from_utf8_lossy(&text).into_owned());
            }
        }
        assert!(files.contains_key("run.log"), "no recording {name}");
        Self { name: name.to_owned(), files }
    }

    pub fn name(&self) -> &str {
        &self.name
    }

    pub fn file(&self, name: &str) -> Option<&str> {
        self.files.get(name).map(String::as_str)
    }

    /// Names of the nodes.
    pub fn nodes(&self) -> Vec<String> {
        let of = |n: &&&str| self.file("run.log").unwrap().contains(&format!("] {n}: /etc/drbd.conf is now"));
        ["vm1", "vm2", "vm3"].iter().filter(of).map(|n| (*n).to_owned()).collect()
    }

    /// Bytes of the backing devices: metadata included, a multiple of 4 MiB.
    pub fn device_bytes(&self) -> u64 {
        let snapshot = self.files.iter().find(|(name, text)| {
            name.starts_with("snap/") && name.ends_with("vm1.txt") && text.contains("\"size\": ")
        });
        let (_, text) = snapshot.unwrap();
        let digits = text.split_once("\"size\": ").unwrap().1.split(',').next().unwrap();
        (digits.parse::<u64>().unwrap() * 1024).next_multiple_of(4 << 20)
    }

    /// Whether parts of a backing device fail.
    pub fn has_failing_disks(&self) -> bool {
        self.file("run.log").unwrap().contains(" error\\n")
    }

    /// Command and output of each part of a snapshot; none if the node has none there.
    pub fn snapshot(&self, label: &str, node: &str) -> Vec<(String, String)> {
        let Some(text) = self.file(&format!("snap/{label}.{node}.txt")) else { return Vec::new() };
        let parts = text.split("==== ").filter_map(|p| p.split_once('\n'));
        parts
            .filter(|(head, _)| head.starts_with("drbd"))
            .map(|(head, body)| (head.to_owned(), body.to_owned()))
            .collect()
    }

    /// The events of a node, all restarts one after the other.
    pub fn events(&self, node: &str) -> Vec<String> {
        let mut names = vec![format!("events2.{node}.log")];
        names.extend((2..9).map(|n| format!("events2.{node}.boot{n}.log")));
        let texts = names.iter().filter_map(|n| self.file(n));
        texts.flat_map(str::lines).map(str::to_owned).collect()
    }

    /// The steps of `run.log`.
    pub fn steps(&self) -> Vec<Step> {
        let log = self.file("run.log").unwrap();
        let mut replaced: BTreeMap<String, usize> = BTreeMap::new();
        let mut steps = Vec::new();
        let mut lines = log.lines().peekable();
        while let Some(line) = lines.next() {
            let Some((stamp, act)) = line.strip_prefix("[+").and_then(|l| l.split_once("] ")) else {
                continue;
            };
            let stamp: f64 = stamp.split(' ').next().unwrap().parse().unwrap();
            let mut output = Vec::new();
            let mut rc = 0;
            while let Some(more) = lines.next_if(|l| !l.starts_with('[')) {
                if let Some(text) = more.strip_prefix("    | ") {
                    output.push(text.to_owned());
                } else if let Some(text) = more.strip_prefix("    = rc ") {
                    rc = text.split(' ').next().unwrap().parse().unwrap();
                }
            }
            if let Some(rest) = act.strip_prefix("# ") {
                if let Some((file, _)) = rest.split_once(" replaced; the one in use until now is ") {
                    *replaced.entry(file.to_owned()).or_default() += 1;
                }
                if let Some(seconds) = rest.strip_prefix("sleep ").and_then(|s| s.parse().ok()) {
                    steps.push((stamp, Step::Sleep(seconds)));
                }
                continue;
            }
            steps.extend(self.step(act, output, rc, &replaced).map(|s| (stamp, s)));
        }
        winners_first(&mut steps);
        writers_together(&mut steps);
        steps.into_iter().map(|(_, step)| step).collect()
    }

    fn step(
        &self,
        act: &str,
        output: Vec<String>,
        rc: i32,
        replaced: &BTreeMap<String, usize>,
    ) -> Option<Step> {
        if let Some(label) = act.strip_prefix("snapshot snap/") {
            return Some(Step::Snapshot(label.strip_suffix(".<node>.txt")?.to_owned()));
        }
        if let Some(what) = act.strip_prefix("lab: ") {
            let words: Vec<&str> = what.split(' ').collect();
            return match words.as_slice() {
                ["link", a, how, others @ ..] => Some(Step::Link {
                    a: (*a).to_owned(),
                    others: others.iter().map(|b| (*b).to_owned()).collect(),
                    up: *how == "heal",
                }),
                ["kill", node, ..] => Some(Step::Kill((*node).to_owned())),
                ["start", node] => Some(Step::Start((*node).to_owned())),
                other => panic!("{other:?}"),
            };
        }
        if let Some((node, file)) = act.split_once(": /etc/drbd.conf is now ") {
            let turn = replaced.get(file).copied().unwrap_or(0) + 1;
            let older = file.replace(".conf", &format!(".{turn}.conf"));
            let text = self.file(&older).or_else(|| self.file(file))?;
            return Some(Step::Configure { node: node.to_owned(), text: text.to_owned() });
        }
        if let Some((node, what)) = act.split_once(": waited ") {
            let patterns = what.split_once(" for: ")?.1.split(" ; ").map(str::to_owned).collect();
            return Some(Step::Wait { node: node.to_owned(), patterns });
        }
        if let Some((node, what)) = act.split_once(": handler ") {
            let (name, how) = what.split_once(" will exit with ")?;
            let mut words = how.split(' ');
            let code = words.next()?.parse().unwrap();
            let seconds = words.nth(1).map_or(0, |s| s.parse().unwrap());
            return Some(Step::Handler { node: node.to_owned(), name: name.to_owned(), code, seconds });
        }
        if let Some((node, what)) = act.split_once(": sha256 of the first ") {
            let kib: u64 = what.split_once(" KiB of the backing device of volume 0: ")?.0.parse().unwrap();
            return Some(Step::Data { node: node.to_owned(), bytes: kib * 1024 });
        }
        let (node, line) = act.split_once("$ ")?;
        let node = node.to_owned();
        Some(match line.split_once(" &   (output:") {
            Some((line, _)) => Step::Background { node, line: line.to_owned() },
            None => Step::Run { node, line: line.to_owned(), output, rc },
        })
    }
}

/// Commands whose stamps are closer were given at once.
const AT_ONCE: f64 = 0.05;

/// Two nodes that wrote at the same time do so here: the first of them in the background.
fn writers_together(steps: &mut [(f64, Step)]) {
    let writes = |s: &Step| matches!(s, Step::Run { line, .. } if line.contains("of=/dev/drbd"));
    for i in 1..steps.len() {
        let at_once = (steps[i].0 - steps[i - 1].0).abs() < AT_ONCE;
        if at_once
            && writes(&steps[i].1)
            && writes(&steps[i - 1].1)
            && let Step::Run { node, line, .. } = steps[i - 1].1.clone()
        {
            steps[i - 1].1 = Step::Background { node, line };
        }
    }
}

/// Of commands given at once, those that were refused come last: they are done one after the other here.
fn winners_first(steps: &mut [(f64, Step)]) {
    let refused = |s: &Step| matches!(s, Step::Run { rc, .. } if *rc != 0);
    let run = |s: &Step| matches!(s, Step::Run { .. });
    for i in 1..steps.len() {
        let at_once = (steps[i].0 - steps[i - 1].0).abs() < AT_ONCE;
        if at_once && refused(&steps[i - 1].1) && run(&steps[i].1) && !refused(&steps[i].1) {
            steps.swap(i - 1, i);
        }
    }
}
