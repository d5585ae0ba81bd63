//! The engine's sandbox, and the launcher that runs handlers outside it.

use crate::support::{Cluster, LIMIT, MINOR, Node, Setup, engine, until};
use palisade_control::launcher::{self, Answer, Request};
use palisade_control::{ClientMessage, Command, PROTOCOL_VERSION, Reply, code};
use palisade_testing::{Confinement, write_executable};
use rustix::process::{Pid, Signal, kill_process};
use rustix::thread::CapabilitySet;
use std::fs;
use std::os::unix::net::UnixStream;
use std::path::PathBuf;

/// The capabilities that `docs/security.md` lists.
const ENGINE: u64 = 0x0108_440f;
const DEVICES: u64 = CapabilitySet::SYS_ADMIN.union(CapabilitySet::MKNOD).bits();

fn unconfined() -> Confinement {
    Confinement::of(std::process::id())
}

fn launcher_of(node: &Node) -> u32 {
    until("the launcher", || {
        let parent = node.pid().to_string();
        let found =
            std::process::Command::new("pgrep").args(["-x", "-P", &parent, "palisade-launch"]).output();
        String::from_utf8(found.unwrap().stdout).unwrap().trim().parse().ok()
    })
}

fn signal(pid: u32, signal: Signal) {
    kill_process(Pid::from_raw(pid as i32).unwrap(), signal).unwrap();
}

fn await_exit(pid: u32) {
    let has_exited =
        || fs::read_to_string(format!("/proc/{pid}/status")).map_or(true, |s| s.contains("zombie"));
    until("the launcher's exit", || has_exited().then_some(()));
}

fn launcher_socket(node: &Node) -> PathBuf {
    node.dir.join("r0.exec")
}

/// A `fence-peer` that records its confinement, and reports the peer as Outdated.
fn recorder(node: &Node) -> String {
    format!("cd {} && cat /proc/$$/status > new && mv new status; exit 4", node.dir.display())
}

/// One node whose peer is down, so that each promotion runs `fence-peer`.
fn lone_node(change: impl FnOnce(&mut Node)) -> Cluster {
    let mut setup = Setup { bytes: 8 << 20, ..Setup::default() };
    setup.net.push(("fencing", "resource-only"));
    let mut cluster = Cluster::prepare(&setup);
    change(&mut cluster.nodes[0]);
    cluster.up(0);
    cluster.up(1);
    cluster.skip_initial_sync();
    cluster.nodes[1].kill();
    let node = &mut cluster.nodes[0];
    until("the loss of the peer", || {
        (node.connection(1).connection_state.as_str() == "Connecting").then_some(())
    });
    node.handlers(&[("fence-peer", recorder(node))]);
    cluster
}

/// Promotes the node, and returns the confinement of the handler that this runs.
fn fence(node: &mut Node) -> Confinement {
    node.ok(Command::Primary { force: false });
    Confinement::parse(&fs::read_to_string(node.dir.join("status")).unwrap())
}

/// A connected Primary that freezes I/O until `fence-peer` has succeeded.
fn fenced_pair() -> Cluster {
    let mut setup = Setup { bytes: 8 << 20, ..Setup::default() };
    setup.net.push(("fencing", "resource-and-stonith"));
    Cluster::ready(&setup)
}

#[test]
fn the_engine_is_confined_and_its_handlers_are_not() {
    let mut cluster = lone_node(|_| {});
    let node = &mut cluster.nodes[0];
    let launcher = launcher_of(node);
    // As at shutdown, when the engine may still need a handler.
    signal(launcher, Signal::TERM);
    assert_eq!(fence(node), unconfined());
    Confinement::assert_sandboxed(node.pid(), ENGINE);
    node.down();
    assert!(!PathBuf::from(format!("/proc/{launcher}")).exists() && !launcher_socket(node).exists());
}

#[test]
fn an_engine_with_a_device_keeps_two_more_capabilities() {
    let setup = Setup { nodes: 1, name: "sandbox".into(), minor: 948, device: true, ..Setup::default() };
    let mut cluster = Cluster::start(&setup);
    cluster.nodes[0].ok(Command::Primary { force: true });
    let device = fs::File::options().write(true).open("/dev/drbd948").unwrap();
    std::io::Write::write_all(&mut &device, &[1; 4096]).and_then(|()| device.sync_all()).unwrap();
    Confinement::assert_sandboxed(cluster.nodes[0].pid(), ENGINE | DEVICES);
    drop(device);
    cluster.down_equal();
}

#[test]
fn the_sandbox_can_be_disabled_but_not_by_a_typo() {
    let off = lone_node(|node| node.environment.push(("PALISADE_SANDBOX", "off")));
    assert_eq!(Confinement::of(off.nodes[0].pid()), unconfined());
    let typo = lone_node(|node| node.environment.push(("PALISADE_SANDBOX", "of")));
    Confinement::assert_sandboxed(typo.nodes[0].pid(), ENGINE);
    assert!(typo.nodes[0].log().contains("invalid PALISADE_SANDBOX 'of'"));
}

#[test]
fn without_seccomp_the_engine_warns_and_serves() {
    let mut cluster = lone_node(|node| node.no_seccomp = true);
    let node = &mut cluster.nodes[0];
    assert_eq!(fence(node).capabilities, unconfined().capabilities);
    node.nbd().write(0, &[1; 4096]).unwrap();
    assert_eq!(node.log().matches("cannot install the seccomp filter, continuing without it").count(), 1);
    assert_eq!(Confinement::of(node.pid()).capabilities, unconfined().capabilities & ENGINE);
}

#[test]
fn the_launcher_runs_only_what_root_has_configured() {
    let mut cluster = lone_node(|_| {});
    let node = &mut cluster.nodes[0];
    let (socket, marker) = (launcher_socket(node), node.dir.join("marker"));
    let other = format!("touch {}", marker.display());
    let ask = |request: Request| launcher::ask(&socket, &request, LIMIT).unwrap();
    let run = |command: &str, variable: &str| {
        let environment = [(variable.to_owned(), "1".to_owned())].into();
        ask(Request::Run { handler: "fence-peer".into(), command: command.into(), environment })
    };
    // Without CAP_SETUID, as the engine is.
    let mut client = std::process::Command::new("setpriv");
    client.args(["--bounding-set=-setuid", "--inh-caps=-setuid"]).arg(std::env::current_exe().unwrap());
    client.args(["--exact", "sandbox::an_unprivileged_client_cannot_add_a_command", "--ignored"]);
    let output =
        client.env("CONTROL_SOCKET", node.dir.join("r0.sock")).env("COMMAND", &other).output().unwrap();
    assert!(String::from_utf8_lossy(&output.stdout).contains("1 passed"), "{output:?}");

    assert_eq!(run(&other, "DRBD_MINOR"), Answer::NotConfigured);
    assert_eq!(run(&recorder(node), "LD_PRELOAD"), Answer::Failed("invalid variable LD_PRELOAD".into()));
    assert!(!marker.exists() && !node.dir.join("status").exists());
    assert_eq!(run(&recorder(node), "DRBD_MINOR"), Answer::Exited(4 << 8));
    assert_eq!(node.running().handlers["fence-peer"], recorder(node));
}

#[test]
#[ignore = "the child process of the_launcher_runs_only_what_root_has_configured"]
fn an_unprivileged_client_cannot_add_a_command() {
    let socket = PathBuf::from(std::env::var_os("CONTROL_SOCKET").unwrap());
    let mut client = palisade_control::Client::connect_path("r0", &socket, LIMIT).unwrap();
    let reply = client.call(set_fence_peer(std::env::var("COMMAND").unwrap()), LIMIT).unwrap();
    assert!(matches!(&reply, Reply::Refused(refusal) if refusal.code == code::PERM), "{reply:?}");
}

fn set_fence_peer(command: String) -> Command {
    let handlers = [("fence-peer".to_owned(), command)].into();
    Command::Handlers { handlers, config_file: String::new(), node_names: [].into() }
}

#[test]
fn a_handler_from_an_older_client_runs_inside_the_sandbox() {
    let mut cluster = lone_node(|_| {});
    let node = &mut cluster.nodes[0];
    // Such a client talks to the engine only.
    let stream = UnixStream::connect(node.dir.join("r0.sock")).unwrap();
    let hello = ClientMessage::Hello { protocol: PROTOCOL_VERSION, program: "old".into() };
    for message in [hello, ClientMessage::Request { id: 1, command: set_fence_peer(recorder(node) + " #") }] {
        launcher::send(&stream, &message).unwrap();
        launcher::receive::<palisade_control::ServerMessage>(&stream).unwrap();
    }
    assert_eq!(fence(node), Confinement::of(node.pid()));
}

#[test]
fn after_the_launchers_death_handlers_run_inside_the_sandbox() {
    let mut cluster = lone_node(|_| {});
    let node = &mut cluster.nodes[0];
    let launcher = launcher_of(node);
    signal(launcher, Signal::KILL);
    await_exit(launcher);
    assert_eq!(fence(node), Confinement::of(node.pid()));
    assert!(node.log().contains("handlers now run inside the engine's sandbox"));
}

#[test]
fn the_launcher_survives_an_upgrade_and_a_rename_but_not_its_engine() {
    let mut cluster = lone_node(|_| {});
    let node = &mut cluster.nodes[0];
    let first = launcher_of(node);
    node.kill();
    await_exit(first);
    node.spawn_resuming();
    let second = launcher_of(node);

    let older = node.dir.join("older");
    write_executable(&older, "#!/bin/sh\ntest $1 = --reads-record\n");
    let refused = node.refused(Command::ReplaceEngine { program: older.to_str().unwrap().into() });
    assert!(refused.info.concat().contains("restart the resource instead"), "{refused:?}");
    node.ok(Command::ReplaceEngine { program: engine().to_str().unwrap().into() });
    node.reach();
    node.ok(Command::RenameResource { new_name: "r1".into() });

    assert_eq!(fence(node), unconfined());
    assert_eq!(launcher_of(node), second);
    Confinement::assert_sandboxed(node.pid(), ENGINE);
    node.down();
    await_exit(second);
}

#[test]
fn a_handler_that_hangs_delays_nothing_and_its_lost_result_fences_nothing() {
    let mut cluster = fenced_pair();
    let dir = cluster.nodes[0].dir.clone();
    // It exits when the test's directory is removed.
    let hang = format!("touch {0}/called; while [ -d {0} ]; do sleep 0.05; done; exit 4", dir.display());
    cluster.nodes[0].handlers(&[("fence-peer", hang), ("split-brain", "exit 9".into())]);
    cluster.nodes[1].kill();
    let node = &mut cluster.nodes[0];
    until("the handler", || dir.join("called").exists().then_some(()));
    let other =
        Request::Run { handler: "split-brain".into(), command: "exit 9".into(), environment: [].into() };
    assert_eq!(launcher::ask(&launcher_socket(node), &other, LIMIT).unwrap(), Answer::Exited(9 << 8));
    assert!(node.status().suspended_fencing);

    signal(launcher_of(node), Signal::KILL);
    until("the result", || node.log().contains("remains suspended").then_some(()));
    assert!(node.log().contains("exit status unknown") && node.status().suspended_fencing);
    node.ok(Command::ResumeIo { minor: MINOR });
    node.nbd().write(0, &[1; 4096]).unwrap();
}
