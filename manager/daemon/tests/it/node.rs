//! Starts, stops and calls a manager.

use std::collections::BTreeSet;
use std::fs::File;
use std::net::{Ipv4Addr, TcpListener, UdpSocket};
use std::path::PathBuf;
use std::process::{Child, Command};

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use palisade_api::call::{self, Call};
use palisade_api::types::{Group, Invite, MemberRole, NewToken, Secret};
use palisade_api::{Error, client};
use palisade_testing::Wait;
use serde::de::DeserializeOwned;
use tempfile::TempDir;

pub struct Node {
    pub name: String,
    /// Keeps other tests from choosing the TCP port while the manager is down.
    reservation: UdpSocket,
    directory: TempDir,
    process: Option<Child>,
}

impl Node {
    pub fn new(name: &str) -> Self {
        let reserve = |port| {
            UdpSocket::bind((Ipv4Addr::LOCALHOST, port))
                .ok()
                .filter(|_| TcpListener::bind((Ipv4Addr::LOCALHOST, port)).is_ok())
        };
        let reservation = (12_000..13_000).find_map(reserve).unwrap();
        let mut node = Self {
            name: name.to_owned(),
            reservation,
            directory: tempfile::tempdir().unwrap(),
            process: None,
        };
        node.start();
        node
    }

    pub fn path(&self, file: &str) -> PathBuf {
        self.directory.path().join(file)
    }

    /// Copies one of its files as a backup program does, with the modification time.
    pub fn copy(&self, from: &str, to: &str) {
        std::fs::copy(self.path(from), self.path(to)).unwrap();
        let modified = self.path(from).metadata().unwrap().modified().unwrap();
        File::open(self.path(to)).unwrap().set_modified(modified).unwrap();
    }

    pub fn port(&self) -> u16 {
        self.reservation.local_addr().unwrap().port()
    }

    /// Starts it, or thaws it.
    pub fn start(&mut self) {
        self.signal(Signal::SIGCONT);
        if self.process.is_none() {
            let mut command = Command::new("setpriv");
            command.args(["--pdeathsig=KILL", env!("CARGO_BIN_EXE_palisade-manager")]);
            command.args(["run", "--name", &self.name, "--listen", &format!("127.0.0.1:{}", self.port())]);
            command.arg("--directory").arg(self.directory.path()).arg("--socket").arg(self.path("api.sock"));
            command.stderr(File::options().create(true).append(true).open(self.path("log")).unwrap());
            self.process = Some(command.spawn().unwrap());
        }
        Wait::seconds(60).until_ok("the manager to start", || self.call(&call::known_group()));
    }

    pub fn signal(&self, signal: Signal) {
        self.process
            .iter()
            .for_each(|process| kill(Pid::from_raw(process.id().try_into().unwrap()), signal).unwrap());
    }

    pub fn kill(&mut self) {
        self.signal(Signal::SIGKILL);
        self.process.take().map(|mut process| process.wait().unwrap());
    }

    pub fn call<T: DeserializeOwned>(&self, call: &Call<T>) -> Result<T, Error> {
        client::send(&self.path("api.sock"), call, client::TIMEOUT)
    }

    pub fn group(&self) -> Group {
        self.call(&call::group()).unwrap()
    }

    pub fn invite(&self, name: &str, lifetime: u32) -> Secret {
        self.call(&call::invite(&Invite {
            node: name.to_owned(),
            addresses: vec![Ipv4Addr::LOCALHOST.into()],
            lifetime,
        }))
        .unwrap()
    }

    pub fn join(&self, member: &Self) {
        self.call(&call::join(&member.invite(&self.name, 600))).unwrap();
    }

    /// Tokens stand for any object here.
    pub fn create(&self, name: &str) -> Result<String, Error> {
        Ok(self
            .call(&call::create_token(&NewToken { name: name.to_owned(), admin: false, lifetime: None }))?
            .token)
    }

    pub fn objects(&self) -> BTreeSet<String> {
        self.call(&call::tokens()).unwrap().into_iter().map(|token| token.name).collect()
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        self.kill();
        let log = std::fs::read_to_string(self.path("log")).unwrap();
        if std::thread::panicking() {
            eprintln!("--- {}\n{log}", self.name);
        } else {
            assert!(!log.contains("panicked"), "{}: {log}", self.name);
        }
    }
}

pub fn group(names: &[&str]) -> Vec<Node> {
    let nodes: Vec<Node> = names.iter().map(|name| Node::new(name)).collect();
    nodes[1..].iter().for_each(|node| node.join(&nodes[0]));
    nodes
}

/// Waits until these nodes are one group with all its voters and one record, and returns the objects.
#[track_caller]
pub fn converged(nodes: &[Node]) -> Vec<String> {
    let voters = if nodes.len() >= 5 { 5 } else { nodes.len().min(3) };
    Wait::seconds(120).until_ok("one group", || {
        let view = |node: &Node| {
            let roles: Vec<MemberRole> = node.group().members.iter().map(|member| member.role).collect();
            (roles, node.call(&call::changes()).unwrap().position.last, node.objects())
        };
        let views: Vec<_> = nodes.iter().map(view).collect();
        let (roles, _, objects) = &views[0];
        let is_whole = roles.contains(&MemberRole::Leader)
            && roles.iter().filter(|role| **role != MemberRole::Learner).count() == voters;
        (is_whole && views.iter().all(|view| *view == views[0]))
            .then(|| objects.iter().cloned().collect())
            .ok_or(format!("{views:?}"))
    })
}
