//! The same words as the kernel: each scenario that was recorded with DRBD 9.2.18 is done again with our engines,
//! `drbdadm` and `drbdsetup`, and what they print is compared field by field: outputs and exit statuses of all
//! commands, `status`, `status --json`, `show-gi`, `show`, and the states that `events2` told.
#![allow(clippy::disallowed_methods)]
#![allow(missing_docs, clippy::unwrap_used, clippy::panic)]

mod compare;
mod disk;
mod kept;
mod lab;
mod machines;
mod options;
mod recording;
mod shell;

use std::io::Write;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use compare::Uuids;
use lab::{Lab, until};
use recording::{Recording, Step};

/// A permitted difference that lasts this long stays.
const LASTING: Duration = Duration::from_secs(1);

struct Replay {
    /// The name of the recording, and after a space that of a variant.
    scenario: &'static str,
    recording: Recording,
    lab: Lab,
    differences: Vec<String>,
    /// Whether replicas were made different without the engines.
    damaged: bool,
}

impl Replay {
    fn run(name: &'static str) -> Vec<String> {
        let (recorded, variant) = name.split_once(' ').unwrap_or((name, ""));
        let recording = Recording::open(recorded);
        let lab = Lab::new(recording.nodes(), recording.device_bytes(), recording.has_failing_disks());
        for node in lab.nodes().iter().filter(|_| variant == "without a roster") {
            std::fs::write(lab.home(node).join("palisade.toml"), "roster = false\n").unwrap();
        }
        let mut replay = Self { scenario: name, recording, lab, differences: Vec::new(), damaged: false };
        let steps = replay.recording.steps();
        for (at, step) in steps.iter().enumerate() {
            if matches!(step, Step::Run { line, .. } if line.contains("pause-sync")) {
                replay.resyncs_end_as_recorded(&steps[at..]);
            }
            replay.step(step);
            if variant == "with a roster"
                && matches!(step, Step::Run { line, .. } if line.contains("new-current-uuid"))
            {
                replay.await_roster();
            }
        }
        replay.lab.background_ends();
        replay.events();
        replay.differences
    }

    /// The first roster starts a generation, which must not happen between the nodes of a snapshot.
    fn await_roster(&mut self) {
        let has_roster = |node: &String| self.lab.output(node, "explain r0").contains("has the guarantee");
        let founded = until("the roster", || self.lab.nodes().iter().all(has_roster).then_some(()));
        self.differences.extend(founded.err());
    }

    /// A pause that came after the resync in the recording comes after it here, however slow this machine is.
    fn resyncs_end_as_recorded(&mut self, next: &[Step]) {
        let label = next.iter().find_map(|s| if let Step::Snapshot(l) = s { Some(l.clone()) } else { None });
        let shown = |n: &String| self.recording.snapshot(label.as_deref().unwrap_or_default(), n);
        let nodes = self.lab.nodes().to_vec();
        if nodes.iter().flat_map(shown).any(|(_, text)| text.contains("PausedSync")) {
            return;
        }
        let running =
            |n: &String| self.lab.output(n, "drbdsetup status --verbose").contains("replication:Sync");
        let ended = until("the end of the resync", || (!nodes.iter().any(running)).then_some(()));
        self.differences.extend(ended.err());
    }

    fn step(&mut self, step: &Step) {
        match step {
            Step::Configure { node, text } => self.lab.configure(node, text),
            Step::Run { node, line, output, rc } => self.command(node, line, output, *rc),
            Step::Background { node, line } => {
                if let Some((volume, commands)) = shell::in_background(line) {
                    let command = self.lab.io(node, volume, &commands);
                    self.lab.background(command);
                }
            }
            Step::Wait { node, patterns } => {
                let found = until(&format!("{patterns:?}"), || {
                    let text = self.lab.output(node, "drbdsetup status --verbose");
                    let flat = text.split_ascii_whitespace().collect::<Vec<_>>().join(" ");
                    patterns.iter().all(|p| matches(p, &flat)).then_some(())
                });
                if let Err(why) = found {
                    self.differences.push(format!("{node}: {why}"));
                }
            }
            Step::Sleep(seconds) => self.lab.sleep(*seconds),
            Step::Snapshot(label) => self.snapshot(label),
            Step::Link { a, others, up } => others.iter().for_each(|b| self.lab.link(a, b, *up)),
            Step::Kill(node) => self.lab.kill(node),
            Step::Start(node) => self.lab.start(node),
            Step::Handler { node, name, code, seconds } => self.lab.handler(node, name, *code, *seconds),
            Step::Data { node, bytes } => self.data(node, *bytes),
        }
    }

    fn command(&mut self, node: &str, line: &str, output: &[String], rc: i32) {
        let acts = shell::acts(line);
        let alone = acts.len() == 1;
        for act in acts {
            match act {
                shell::Act::Tool(tool) => {
                    let (lines, code) = self.lab.run(node, &tool);
                    // What create-md says is compared by its own tests.
                    if alone && !line.contains("create-md") {
                        let what = format!("{node}$ {line}");
                        self.differences.extend(compare::lines(&what, output, &lines));
                        if code != rc {
                            self.differences.push(format!("{what}: want exit {rc}, got {code}"));
                        }
                    }
                }
                shell::Act::Io { volume, commands } => {
                    let out = self.lab.io(node, volume, &commands).output().unwrap();
                    let text = String::from_utf8_lossy(&out.stdout).into_owned()
                        + &String::from_utf8_lossy(&out.stderr);
                    let failed = !out.status.success() || text.contains("rror");
                    if alone && !line.contains('|') && failed != (rc != 0) {
                        self.differences.push(format!("{node}$ {line}: want exit {rc}, got: {text}"));
                    }
                }
                shell::Act::Damage { volume, position, content } => {
                    self.damaged = true;
                    self.lab.damage(node, volume, position, &content);
                }
                shell::Act::Table { sectors, failing } => self.lab.table(node, sectors, &failing),
                shell::Act::Pause(_) | shell::Act::Nothing => {}
            }
        }
    }

    /// Our replicas are equal, whatever those of the kernel were.
    fn data(&mut self, node: &str, bytes: u64) {
        let first = self.lab.nodes()[0].clone();
        let equal = || (self.lab.data(&first, bytes) == self.lab.data(node, bytes)).then_some(());
        if !self.damaged && lab::until_within(lab::SETTLE, "equal data", equal).is_err() {
            self.differences.push(format!("the data of {first} and {node} differ"));
        }
    }

    fn snapshot(&mut self, label: &str) {
        // Identifiers are compared anew in each snapshot: slots of unknown nodes decide which write begins a generation.
        let mut uuids = Uuids::default();
        for node in self.lab.nodes().to_vec() {
            let parts = self.recording.snapshot(label, &node);
            let mut found = Vec::new();
            // One after the other, as they were recorded.
            for (command, want) in &parts {
                let what = format!("{label} {node} {command}");
                found.extend(look(self.scenario, &what, &mut uuids, |uuids| {
                    self.compare(uuids, &node, command, want)
                }));
            }
            if !parts.iter().any(|(_, want)| compare::is_instant(want)) {
                self.differences.append(&mut found);
            }
        }
    }

    /// Differences of what a command says now.
    fn compare(&self, uuids: &mut Uuids, node: &str, command: &str, want: &str) -> Vec<String> {
        if want.contains("No such resource") {
            let (mut want, mut got) = (split(want), self.lab.run(node, command).0);
            want.sort();
            got.sort();
            return compare::lines("", &want, &got);
        }
        compare_output(uuids, command, want, &self.lab.output(node, command))
    }

    fn events(&mut self) {
        for node in self.lab.nodes().to_vec() {
            // The last events come after the last command.
            let _ = until("the end of the resource", || {
                let last = self.lab.events(&node).pop()?;
                last.ends_with("destroy resource name:r0").then_some(())
            });
            let (want, got) = (self.recording.events(&node), self.lab.events(&node));
            self.differences.extend(compare_events(&node, &want, &got));
        }
    }
}

fn split(text: &str) -> Vec<String> {
    text.trim().lines().map(str::to_owned).collect()
}

/// Differences of what a command says. A state that is on its way has time to come.
fn look(
    scenario: &str,
    what: &str,
    uuids: &mut Uuids,
    mut compare: impl FnMut(&mut Uuids) -> Vec<String>,
) -> Vec<String> {
    let (before, mut since) = (uuids.clone(), Instant::now());
    let mut differences = Vec::new();
    let _ = lab::until_within(lab::SETTLE, "the recorded state", || {
        *uuids = before.clone();
        let now: Vec<_> = compare(uuids).into_iter().map(|d| format!("{what}: {d}")).collect();
        if now != differences {
            (differences, since) = (now, Instant::now());
        }
        let stays = || since.elapsed() > LASTING && differences.iter().all(|d| kept::may_stay(scenario, d));
        (differences.is_empty() || stays()).then_some(())
    });
    differences
}

/// Differences of what a command of a snapshot says.
fn compare_output(uuids: &mut Uuids, command: &str, want: &str, got: &str) -> Vec<String> {
    match command {
        "drbdsetup status --verbose --statistics" | "drbdadm status r0" => compare::status_text(want, got),
        "drbdsetup status --json" => compare::status_json(want, got),
        "drbdsetup show r0" | "drbdsetup show --show-defaults r0" => compare::show(want, got),
        "drbdadm show-gi r0" => uuids.show_gi(want, got),
        _ => compare::lines("", &split(want), &split(got)),
    }
}

/// Differences of what `events2` told on a node, for each object.
fn compare_events(node: &str, want: &[String], got: &[String]) -> Vec<String> {
    let (want, got) = (compare::histories(want), compare::histories(got));
    let objects: std::collections::BTreeSet<&String> = want.keys().chain(got.keys()).collect();
    let mut differences = Vec::new();
    for object in objects {
        let none = Vec::new();
        let (w, g) = (want.get(object).unwrap_or(&none), got.get(object).unwrap_or(&none));
        let steps = object.starts_with("resource") || object.starts_with("device");
        let found = compare::history(w, g, steps);
        differences.extend(found.into_iter().map(|d| format!("events2 {node} {object}: {d}")));
    }
    differences
}

fn matches(pattern: &str, text: &str) -> bool {
    let mut grep = Command::new("grep").args(["-qP", "--", pattern]).stdin(Stdio::piped()).spawn().unwrap();
    grep.stdin.take().unwrap().write_all(text.as_bytes()).unwrap();
    grep.wait().unwrap().success()
}

#[test]
fn a_repeated_handler_may_overlap_but_not_fail() {
    let runs = |events: &[&str]| -> Vec<String> {
        let line = |event: &&str| event.replacen(' ', " helper helper:disconnected ", 1);
        events.iter().map(|event| format!("time {}", line(event))).collect()
    };
    let once = runs(&["call ", "response status:0"]);
    let twice = |second| runs(&["call ", "call ", "response status:0", second]);
    assert!(compare_events("vm1", &once, &twice("response status:0")).is_empty());
    assert!(!compare_events("vm1", &once, &twice("response status:1")).is_empty());
}

#[test]
fn a_history_begins_late_only_before_the_first_connect() {
    let h = |states: &[&str]| -> Vec<String> {
        states.iter().map(|s| format!("connection:{s} role:-")).collect()
    };
    let all = h(&["StandAlone", "Unconnected", "Connecting", "Connected", "Connecting", "Connected"]);
    assert!(compare::history(&all, &all[2..], false).is_empty());
    assert_eq!(compare::history(&all, &all[3..], false).len(), 3);
    assert_eq!(compare::history(&all, &all[5..], true).len(), 5);
}

fn replay(name: &'static str) {
    let wrong = kept::wrong(name, Replay::run(name));
    assert!(wrong.is_empty(), "{} differences\n{}", wrong.len(), wrong.join("\n"));
}

macro_rules! scenarios {
    ($($test:ident => $name:literal,)*) => { $(#[test] fn $test() { replay($name); })* };
}

scenarios! {
    connect => "01-connect",
    connect_sha1 => "02-connect-sha1",
    initial_sync => "04-initial-sync",
    skip_initial_sync => "05-skip-initial-sync",
    writes_c => "06-writes-c",
    writes_a => "08-writes-a",
    reconnect_rle => "09-reconnect-rle",
    roles => "11-roles",
    roles_three => "12-roles-three",
    fio => "14-fio",
    discard => "15-discard",
    primary_crash => "16-primary-crash",
    graceful => "17-graceful",
    split_brain_manual => "19-split-brain-manual",
    split_brain_pri_lost => "21-split-brain-pri-lost",
    verify => "23-verify",
    integrity => "24-integrity",
    resize => "25-resize",
    invalidate => "27-invalidate",
    three_nodes => "28-three-nodes",
    tiebreaker_without_a_roster => "30-tiebreaker without a roster",
    tiebreaker_with_a_roster => "30-tiebreaker with a roster",
    dual_primary => "32-dual-primary",
    protocol_switch => "34-protocol-switch",
    fencing_resource_only => "36-fencing-resource-only",
    io_error => "38-io-error",
    pri_on_incon => "39-pri-on-incon",
    pause_sync => "40-pause-sync",
    options_online => "42-options-online",
    unrelated_sizes => "43-unrelated-sizes",
    attach_stuck => "45-attach-stuck",
}

#[test]
#[ignore = "starts two virtual machines: a part of `make soak`"]
fn peer_84() {
    let wrong = kept::wrong("44-peer-8.4", machines::replay("44-peer-8.4"));
    assert!(wrong.is_empty(), "{} differences\n{}", wrong.len(), wrong.join("\n"));
}
