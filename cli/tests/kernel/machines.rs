//! The recorded scenario whose second node has the kernel's DRBD 8.4, in two virtual machines: vm1 with our engine
//! and tools, vm2 with the module and the tools of its distribution. The recorded lines are done there as they are.

use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;

use crate::compare::{self, Uuids};
use crate::lab::{SETTLE, engine, until_within};
use crate::recording::{Recording, Step};
use crate::{compare_events, compare_output, look, matches};

const OURS: &str = "vm1";

/// Most that a state may take to come about.
const LIMIT: Duration = Duration::from_secs(60);

struct Machines {
    state: tempfile::TempDir,
}

/// Does the scenario again and says what differs on our node.
pub fn replay(name: &str) -> Vec<String> {
    let recording = Recording::open(name);
    let machines = Machines::start(recording.device_bytes());
    let mut differences = Vec::new();
    let mut uuids = Uuids::default();
    for step in recording.steps() {
        eprintln!("{step:?}");
        differences.extend(machines.step(&recording, &mut uuids, &step));
    }
    let got = machines.output(OURS, "cat /root/events");
    let got: Vec<String> = got.lines().map(str::to_owned).collect();
    differences.extend(compare_events(OURS, &recording.events(OURS), &got));
    // The test harness shows this only for a failure.
    eprintln!("{}\n{}", got.join("\n"), machines.output(OURS, "cat /root/engine.log"));
    differences
}

impl Machines {
    fn start(device_bytes: u64) -> Self {
        let machines = Self { state: tempfile::tempdir().unwrap() };
        let engine = engine();
        machines.vmlab(&["build"]);
        machines.vmlab(&["up", "-n", "2", "--disk", "32M"]);
        let programs = machines.state.path().join("programs");
        std::fs::create_dir(&programs).unwrap();
        for program in [Path::new(env!("CARGO_BIN_EXE_palisade")), &engine] {
            let mut strip = Command::new("strip");
            strip.arg("-o").arg(programs.join(program.file_name().unwrap())).arg(program);
            assert!(strip.status().unwrap().success());
        }
        machines.vmlab(&["push", OURS, programs.to_str().unwrap(), "/root/bin"]);
        let disk = format!(
            "dmsetup create d0 --table '0 {} linear /dev/disk/by-id/virtio-data0 0'; mkdir -p /share/pat;
             for l in A B C D E; do head -c 8M /dev/zero | tr '\\0' $l > /share/pat/$l.bin; done",
            device_bytes / 512
        );
        machines.must(OURS, &disk);
        machines.must("vm2", &format!("{disk}; modprobe drbd"));
        let start =
            "modprobe nbd; mkdir -p /run/palisade; cp /root/bin/palisade /usr/sbin; chmod 755 /root/bin/*
            for n in drbdadm drbdsetup drbdmeta; do ln -sf palisade /root/bin/$n; done
            setsid drbdsetup events2 all --timestamps --statistics > /root/events 2>&1 < /dev/null &
            until [ -s /root/events ]; do sleep 0.1; done
            setsid palisaded r0 > /root/engine.log 2>&1 < /dev/null &
            until ls /run/palisade | grep -q r0; do sleep 0.1; done";
        machines.must(OURS, start);
        machines
    }

    fn step(&self, recording: &Recording, uuids: &mut Uuids, step: &Step) -> Vec<String> {
        match step {
            Step::Configure { node, text } => {
                let text = text.replace("/usr/local/bin/hrec", "/bin/true");
                let file = self.state.path().join("drbd.conf");
                std::fs::write(&file, text).unwrap();
                self.vmlab(&["push", node, file.to_str().unwrap(), "/etc/drbd.conf"]);
            }
            // The other module is there from the beginning.
            Step::Run { line, .. } if line.starts_with("rmmod ") => {}
            Step::Run { node, line, output, rc } => {
                let (lines, code) = self.run(node, line);
                let what = format!("{node}$ {line}");
                // What create-md says is compared by its own tests.
                let said = !line.contains("create-md");
                let mut found = if said { compare::lines(&what, output, &lines) } else { Vec::new() };
                if code != *rc {
                    found.push(format!("{what}: want exit {rc}, got {code}: {lines:?}"));
                }
                return found;
            }
            Step::Wait { node, patterns } => {
                let line = if node == OURS { "drbdsetup status --verbose" } else { "cat /proc/drbd" };
                let found = until_within(LIMIT, &format!("{patterns:?}"), || {
                    let text = self.output(node, line);
                    let flat = text.split_ascii_whitespace().collect::<Vec<_>>().join(" ");
                    patterns.iter().all(|p| matches(p, &flat)).then_some(())
                });
                return found.err().map(|why| format!("{node}: {why}")).into_iter().collect();
            }
            Step::Snapshot(label) => {
                *uuids = Uuids::default();
                let parts = recording.snapshot(label, OURS);
                let differences = parts.iter().flat_map(|(command, want)| {
                    look(recording.name(), &format!("{label} {OURS} {command}"), uuids, |uuids| {
                        compare_output(uuids, command, want, &self.output(OURS, command))
                    })
                });
                return differences.collect();
            }
            Step::Data { node, bytes } => {
                let data = format!("head -c {bytes} /dev/mapper/d0 | sha256sum");
                let equal = || (self.output(OURS, &data) == self.output(node, &data)).then_some(());
                let found = until_within(SETTLE, "equal data", equal);
                return found.err().map(|why| format!("{node}: {why}")).into_iter().collect();
            }
            Step::Sleep(_) => {}
            other => panic!("{other:?} is not a step of this scenario"),
        }
        Vec::new()
    }

    fn output(&self, node: &str, line: &str) -> String {
        self.run(node, line).0.join("\n")
    }

    fn must(&self, node: &str, script: &str) {
        let (lines, code) = self.run(node, &format!("set -e; {script}"));
        assert_eq!(code, 0, "{node}: {lines:?}");
    }

    /// Output of both streams, as lines; exit status.
    fn run(&self, node: &str, line: &str) -> (Vec<String>, i32) {
        let script = format!("exec 2>&1; PATH=/root/bin:$PATH; {line}");
        let output = self.command(&["exec", "-t", "120", node, "--", "sh", "-c", &script]).output().unwrap();
        let text = String::from_utf8_lossy(&output.stdout).into_owned();
        let lines = text.lines().filter(|l| !l.is_empty()).map(str::to_owned).collect();
        (lines, output.status.code().unwrap())
    }

    fn vmlab(&self, arguments: &[&str]) {
        let status = self.command(arguments).status().unwrap();
        assert!(status.success(), "vmlab {arguments:?}");
    }

    fn command(&self, arguments: &[&str]) -> Command {
        let vmlab: PathBuf =
            [env!("CARGO_MANIFEST_DIR"), "..", "ocf-tests", "vmlab", "vmlab"].iter().collect();
        let mut command = Command::new(vmlab);
        command.args(arguments).stdin(Stdio::null()).env("VMLAB_STATE", self.state.path());
        if std::env::var_os("VMLAB_CACHE").is_none() {
            command.env("VMLAB_CACHE", "/var/tmp/palisade-vmlab");
        }
        command
    }
}

impl Drop for Machines {
    fn drop(&mut self) {
        if std::thread::panicking() {
            eprintln!("{}", self.output(OURS, "tail -n 60 /root/engine.log"));
        }
        let _ = self.command(&["down"]).status();
    }
}
