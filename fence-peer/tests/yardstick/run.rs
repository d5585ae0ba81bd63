//! Runs a case with the real `cibadmin`, `crm_mon` and `crm_diff` on a `CIB_file`. The engine's tool, the peers'
//! controllers and the membership layer are scripts that answer as the case says.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use palisade_pacemaker::cib::xml::Element;

use crate::case::{After, Case, Cibadmin};

/// A case that runs longer than this is killed and counts as wrong. A tool that hangs does so for ever, and the handler's
/// default `--timeout` is longer.
const LIMIT: Duration = Duration::from_secs(40);

/// Which programs are measured.
#[derive(Clone)]
pub struct Subject {
    /// Directory with the handlers under their names.
    pub directory: PathBuf,
}

/// What is wrong after a case; `None` if nothing is.
pub fn run(subject: &Subject, case: &Case) -> Option<String> {
    let dir = tempfile::tempdir().expect("a temporary directory");
    prepare(dir.path(), case);
    let begun = Instant::now();
    let code = call(subject, case, dir.path());
    let spent = begun.elapsed();
    let log = || {
        let text = fs::read_to_string(dir.path().join("log")).unwrap_or_default();
        text.lines().rev().take(4).map(|line| format!("\n      {line}")).collect::<String>()
    };
    let Some(code) = code else { return Some(format!("hangs{}", log())) };
    if code != case.code {
        return Some(format!("exit {code}, expected {}{}", case.code, log()));
    }
    if spent < case.at_least {
        return Some(format!("took {} ms{}", spent.as_millis(), log()));
    }
    let reads = fs::read_to_string(dir.path().join("reads")).unwrap_or_default().lines().count();
    // A handler that waits has read the CIB, so a count of zero would mean that the stand-in misses the reads.
    if reads > case.reads_max || (reads == 0 && !case.at_least.is_zero()) {
        return Some(format!("read the CIB {reads} times, expected 1 to {}{}", case.reads_max, log()));
    }
    compare(&constraints(&case.cib), &constraints_of(&dir.path().join("cib.xml")), &case.after)
        .map(|what| format!("{what}{}", log()))
}

fn compare(before: &[Element], now: &[Element], after: &After) -> Option<String> {
    let ours =
        |element: &&Element| !element.id().is_some_and(|id| id.contains("-fence-") || id.starts_with("pre-"));
    let mut expected: Vec<Element> = before.to_vec();
    match after {
        After::Same => {}
        After::None => expected.retain(|element| ours(&element)),
        After::Is(text) => {
            let wanted = Element::parse(text).expect("the expectation is XML");
            expected.retain(|element| element.id() != wanted.id());
            expected.push(wanted);
        }
    }
    let sorted = |list: &[Element]| {
        let mut texts: Vec<String> = list.iter().map(|element| normal(element).to_xml()).collect();
        texts.sort();
        texts
    };
    let (expected, now) = (sorted(&expected), sorted(now));
    (expected != now).then(|| format!("constraints are {now:#?}, expected {expected:#?}"))
}

/// Attributes in one order. Children stay as they are, because the order of expressions is part of §7.
fn normal(element: &Element) -> Element {
    let mut out = element.clone();
    out.attributes.sort();
    out.children = out.children.iter().map(normal).collect();
    out
}

fn constraints(cib: &str) -> Vec<Element> {
    let root = Element::parse(cib).expect("the CIB is XML");
    root.at(&["configuration", "constraints"]).map_or_default(|all| all.children.clone())
}

fn constraints_of(path: &Path) -> Vec<Element> {
    constraints(&fs::read_to_string(path).expect("the CIB file"))
}

fn script(dir: &Path, name: &str, body: &str) {
    let path = dir.join("bin").join(name);
    palisade_testing::write_executable(&path, format!("#!/bin/bash\n{body}\n"));
}

fn prepare(dir: &Path, case: &Case) {
    fs::create_dir(dir.join("bin")).expect("a directory");
    fs::write(dir.join("cib.xml"), &case.cib).expect("the CIB file");
    fs::write(dir.join("palisade.toml"), "engine = \"kernel\"\n").expect("the settings");
    if let Some(text) = &case.proc_drbd {
        fs::write(dir.join("drbd"), text).expect("the module's state");
    }
    engine(dir, case);
    let answering = case.answering.join("|");
    let answer = format!(
        "case $node in '') exit 0;; {answering}) echo \"Controller on $node in state S_NOT_DC: ok\"; exit 0;; esac\nsleep 0.05; echo 'No messages received'; exit 124"
    );
    let hang = if case.crmadmin_hangs { "[ -z \"$node\" ] || while :; do sleep 1; done\n" } else { "" };
    script(
        dir,
        "crmadmin",
        &format!(
            "node=\nwhile [ $# -gt 0 ]; do case $1 in -S|--status) node=$2; shift;; --status=*) node=${{1#*=}};; esac; shift; done\n{hang}{answer}"
        ),
    );
    let quorum = case.quorum.map_or("while :; do sleep 1; done".to_owned(), |text| format!("echo {text}"));
    let own = case.own_name.map_or("exit 1".to_owned(), |name| format!("echo {name}"));
    script(
        dir,
        "crm_node",
        &format!("case $1 in -q|--quorum) {quorum};; -n|--name) {own};; *) exit 1;; esac"),
    );
    script(
        dir,
        "uname",
        &format!("case $1 in -n) echo {};; *) exec /usr/bin/uname \"$@\";; esac", case.host),
    );
    script(
        dir,
        "logger",
        &format!("cat >>{}/log 2>/dev/null; echo \"$@\" >>{}/log", dir.display(), dir.display()),
    );
    for dangerous in ["reboot", "wall", "crm_attribute_never"] {
        script(dir, dangerous, "exit 0");
    }
    cibadmin(dir, case.cibadmin);
}

fn cibadmin(dir: &Path, kind: Cibadmin) {
    let real = "exec /usr/sbin/cibadmin \"$@\"";
    let is_local = "local=; write=; for a; do case $a in -l|--local|-Ql|-lQ) local=1;; -P|--patch|-C|--create|-R|--replace|-M|--modify|-D|--delete) write=1;; esac; done";
    // The scripts of drbd-utils work on a copy of the CIB, which does not count.
    let copy = format!("case $CIB_file in {}/cib.xml) ;; *) {real};; esac", dir.display());
    let body = match kind {
        Cibadmin::Real => real.to_owned(),
        Cibadmin::DcLost => format!(
            "{is_local}\n{copy}\nif [ -z \"$local\" ]; then sleep 1; echo 'Call failed: Timer expired' >&2; exit 124; fi\n{real}"
        ),
        Cibadmin::Hangs => "while :; do sleep 1; done".to_owned(),
        Cibadmin::Garbage => format!("{is_local}\n{copy}\necho 'this is no < xml'"),
        Cibadmin::Cut => format!("{is_local}\n{copy}\n/usr/sbin/cibadmin \"$@\" | head -c 700"),
        Cibadmin::Silent => format!("{copy}\nexit 0"),
        Cibadmin::NoCluster => {
            "echo 'Could not connect to the CIB: Transport endpoint is not connected' >&2; exit 102"
                .to_owned()
        }
        Cibadmin::Conflict => format!(
            "{is_local}\n{copy}\nif [ -n \"$write\" ] && mkdir {0}/once 2>/dev/null; then change=$(cat); /usr/sbin/cibadmin --bump; echo \"$change\" | /usr/sbin/cibadmin \"$@\"; exit; fi\n{real}",
            dir.display()
        ),
        Cibadmin::RefusesWrites => {
            format!(
                "{is_local}\n{copy}\nif [ -n \"$write\" ]; then echo 'Call failed: Permission denied' >&2; exit 4; fi\n{real}"
            )
        }
    };
    // The scripts of drbd-utils unset CIB_file for some of their calls.
    let file = format!("export CIB_file=${{CIB_file:-{}/cib.xml}}\n", dir.display());
    let count = format!(
        "case \"$CIB_file $* \" in {0}/cib.xml*' --query '*|{0}/cib.xml*' -Q'*) echo >>{0}/reads;; esac",
        dir.display()
    );
    script(dir, "cibadmin", &format!("{file}{count}\n{body}"));
    for tool in ["crm_mon", "crm_attribute", "crm_diff"] {
        script(dir, tool, &format!("{file}exec /usr/sbin/{tool} \"$@\""));
    }
}

/// `drbdsetup` with both of its outputs: `status --json` and `events2 --now`.
fn engine(dir: &Path, case: &Case) {
    let volumes = || (0..).zip(&case.disks);
    let peer_json = |peer: &crate::case::Peer| {
        let devices: Vec<String> = volumes()
            .map(|(volume, _)| {
                format!(
                    r#"{{"volume":{volume},"replication-state":"{}","peer-disk-state":"{}","peer-client":{},"resync-suspended":"no"}}"#,
                    if peer.connection == "Connected" { "Established" } else { "Off" },
                    peer.disk,
                    peer.client || (peer.disk == "Diskless" && peer.connection == "Connected")
                )
            })
            .collect();
        let role = if peer.connection == "Connected" { "Secondary" } else { "Unknown" };
        format!(
            r#"{{"peer-node-id":{},"name":"{}","connection-state":"{}","peer-role":"{role}","peer_devices":[{}]}}"#,
            peer.id,
            peer.name,
            peer.connection,
            devices.join(",")
        )
    };
    let devices: Vec<String> = volumes()
        .map(|(volume, disk)| {
            format!(r#"{{"volume":{volume},"minor":{volume},"disk-state":"{disk}","quorum":true}}"#)
        })
        .collect();
    let peers: Vec<String> = case.peers.iter().map(peer_json).collect();
    let resource =
        case.env.iter().find(|(name, _)| name == "DRBD_RESOURCE").map_or("r0", |(_, value)| value.as_str());
    let json = format!(
        r#"[{{"name":"{resource}","node-id":0,"role":"{}","devices":[{}],"connections":[{}]}}]"#,
        case.role,
        devices.join(","),
        peers.join(",")
    );
    let mut events = String::new();
    if !case.disks.is_empty() {
        events += &format!("exists resource name:{resource} role:{} suspended:no\n", case.role);
        for peer in &case.peers {
            let role = if peer.connection == "Connected" { "Secondary" } else { "Unknown" };
            events += &format!(
                "exists connection name:{resource} peer-node-id:{} conn-name:{} connection:{} role:{role}\n",
                peer.id, peer.name, peer.connection
            );
        }
        for (volume, disk) in volumes() {
            events += &format!(
                "exists device name:{resource} volume:{volume} minor:{volume} disk:{disk} client:no quorum:yes\n"
            );
        }
        for peer in &case.peers {
            for (volume, _) in volumes() {
                events += &format!(
                    "exists peer-device name:{resource} peer-node-id:{} conn-name:{} volume:{volume} replication:{} peer-disk:{} peer-client:no resync-suspended:no\n",
                    peer.id,
                    peer.name,
                    if peer.connection == "Connected" { "Established" } else { "Off" },
                    peer.disk
                );
            }
        }
    }
    events += "exists -\n";
    fs::write(dir.join("status.json"), if case.disks.is_empty() { "[\n]\n".to_owned() } else { json })
        .expect("state");
    fs::write(dir.join("events"), events).expect("state");
    let hang = if case.engine_hangs { "while :; do sleep 1; done\n" } else { "" };
    let known = if case.disks.is_empty() { "exit 10" } else { "exit 0" };
    script(
        dir,
        "drbdsetup",
        &format!(
            "{hang}case \"$*\" in status*) cat {0}/status.json; {known};; events2*) cat {0}/events;; *) exit 0;; esac",
            dir.display()
        ),
    );
}

/// Runs the handler on a host of the case's name. `None` if it did not end.
fn call(subject: &Subject, case: &Case, dir: &Path) -> Option<i32> {
    let log = fs::File::options().create(true).append(true).open(dir.join("log")).expect("the log");
    let handler = subject.directory.join(case.program);
    // The scripts of drbd-utils read /proc/drbd itself. This program is told where it is.
    let proc_drbd = dir.join("drbd");
    let setup = format!(
        "hostname {} 2>/dev/null; if [ -e {1} ] && [ -n \"$FAKE_PROC\" ]; then mkdir {2}/p && mount --bind /proc {2}/p && mount -t tmpfs none /proc && cp {1} /proc/drbd && for f in self stat meminfo sys mounts $$; do ln -s {2}/p/$f /proc/$f; done; fi; exec \"$@\"",
        case.host,
        proc_drbd.display(),
        dir.display()
    );
    let path = format!("{}:{}", dir.join("bin").display(), std::env::var("PATH").unwrap_or_default());
    let mut command = Command::new("unshare");
    command.args(["--uts", "--mount", "--", "sh", "-c", &setup, "sh"]).arg(&handler).args(&case.args);
    command.arg(format!("--lock-dir={}", dir.join("lock").display()));
    command.env_clear();
    command.envs(case.env.iter().map(|(name, value)| (name, value)));
    command.env("PATH", path).env("CIB_file", dir.join("cib.xml")).env("HOME", "/").env("TMPDIR", dir);
    command.env("PALISADE_CONFIG", dir.join("palisade.toml")).env("PALISADE_PROC_DRBD", &proc_drbd);
    command.env("PALISADE_SUICIDE_DISARMED", dir.join("suicide"));
    if !handler.canonicalize().is_ok_and(|path| path.ends_with("palisade-fence-peer")) {
        command.env("FAKE_PROC", "1");
    }
    command.stdin(Stdio::null()).stdout(log.try_clone().expect("the log")).stderr(log);
    std::os::unix::process::CommandExt::process_group(&mut command, 0);
    let mut child = command.spawn().expect("unshare is installed");
    let deadline = Instant::now() + LIMIT;
    loop {
        if let Some(status) = child.try_wait().expect("the child is ours") {
            return status.code();
        }
        if Instant::now() > deadline {
            let group = nix::unistd::Pid::from_raw(i32::try_from(child.id()).expect("a process id"));
            let _ = nix::sys::signal::killpg(group, nix::sys::signal::Signal::SIGKILL);
            let _ = child.wait();
            return None;
        }
        std::thread::sleep(Duration::from_millis(5));
    }
}
