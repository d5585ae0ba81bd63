//! GnuTLS at the other end: `tlshd` is built on it, and has no other way to speak.

use crate::support::{NO_KEYS, TestCa};
use bytes::Bytes;
use palisade_tls::{CertPaths, Handshake, Role, Session, Step};
use std::io::{BufRead, BufReader, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::process::{Child, ChildStdin, Command, Stdio};

/// TLS 1.3 alone, with the ciphers that kernels have.
const PRIORITY: &str = "NORMAL:-VERS-ALL:+VERS-TLS1.3:-CIPHER-ALL";
const CIPHERS: [&str; 3] = ["AES-256-GCM", "AES-128-GCM", "CHACHA20-POLY1305"];

struct Tool {
    child: Child,
    input: Option<ChildStdin>,
}

impl Drop for Tool {
    fn drop(&mut self) {
        drop(self.input.take());
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

fn start(site: &TestCa, program: &str, cipher: &str, args: &[&str]) -> Tool {
    let priority = format!("{PRIORITY}:+{cipher}");
    let mut command = Command::new(program);
    command
        .current_dir(site.folder.path())
        .args(["--priority", &priority, "--x509cafile", "ca.crt"])
        .args(args);
    let spawned = command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::null()).spawn();
    let mut child = spawned.unwrap_or_else(|e| panic!("{program}: {e}; install gnutls-bin"));
    let input = child.stdin.take();
    Tool { child, input }
}

/// Only a failure waits so long.
const TIMEOUT: std::time::Duration = std::time::Duration::from_secs(30);

fn agree(
    role: Role,
    peer: &str,
    paths: &CertPaths,
    socket: &TcpStream,
) -> Result<Session, palisade_tls::Failure> {
    socket.set_read_timeout(Some(TIMEOUT)).unwrap();
    let mut handshake = Handshake::with(role, peer, &NO_KEYS, paths)?;
    match handshake.go_on(socket)? {
        Step::Done => handshake.finish(),
        step => panic!("the handshake timed out: {step:?}"),
    }
}

/// Reads until that much has come.
fn receive(session: &mut Session, mut socket: &TcpStream, len: usize) -> Vec<u8> {
    let (mut line, mut got) = (Vec::new(), Vec::new());
    while got.len() < len {
        let mut part = [0; 8192];
        let count = socket.read(&mut part).unwrap();
        assert!(count > 0, "it ended after {} bytes", got.len());
        line.extend_from_slice(&part[..count]);
        while let Some(opened) = session.opener.open(&mut line).unwrap() {
            got.extend_from_slice(&line[opened.data]);
            line.drain(..opened.len);
        }
    }
    got
}

fn send(session: &mut Session, mut socket: &TcpStream, bytes: &[u8]) {
    let records = session.sealer.seal(&[Bytes::copy_from_slice(bytes)]).unwrap();
    records.iter().for_each(|record| socket.write_all(record).unwrap());
}

#[test]
fn a_server_of_gnutls_takes_the_client() {
    let site = TestCa::new();
    site.node("b", "bob", 0, 9);
    let alice = site.node("a", "alice", 0, 9);
    for cipher in CIPHERS {
        // It says nothing about a port of its own choice.
        let port = TcpListener::bind("127.0.0.1:0").unwrap().local_addr().unwrap().port();
        let args = [
            "--x509certfile",
            "b.crt",
            "--x509keyfile",
            "b.key",
            "--require-client-cert",
            "--verify-client-cert",
        ];
        let port_text = port.to_string();
        let tool = start(
            &site,
            "gnutls-serv",
            cipher,
            &[&args[..], &["--noticket", "--echo", "-p", &port_text]].concat(),
        );
        let end = std::time::Instant::now() + TIMEOUT;
        let socket = loop {
            match TcpStream::connect(("127.0.0.1", port)) {
                Ok(socket) => break socket,
                Err(e) => assert!(std::time::Instant::now() < end, "{e}"),
            }
            std::thread::yield_now();
        };
        let mut session = agree(Role::Client, "bob", &alice, &socket).unwrap();
        // It echoes what it reads at once.
        for line in [&b"short\n"[..], &[b"x".repeat(9000), b"\n".to_vec()].concat()] {
            send(&mut session, &socket, line);
            assert_eq!(receive(&mut session, &socket, line.len()), line);
        }
        let other = TcpStream::connect(("127.0.0.1", port)).unwrap();
        let refused = agree(Role::Client, "carol", &alice, &other).unwrap_err().text;
        assert!(refused.contains("certificate is valid for bob, not carol"), "{refused}");
        drop(tool);
    }
}

#[test]
fn a_client_of_gnutls_is_taken_if_it_has_a_certificate() {
    let site = TestCa::new();
    let alice = site.node("a", "alice", 0, 9);
    site.node("b", "bob", 0, 9);
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let port = listener.local_addr().unwrap().port().to_string();
    let common =
        ["--no-ocsp", "--sni-hostname", "alice", "--verify-hostname", "alice", "-p", &port, "127.0.0.1"];
    for cipher in CIPHERS {
        let own = ["--x509certfile", "b.crt", "--x509keyfile", "b.key"];
        let mut tool = start(&site, "gnutls-cli", cipher, &[&own[..], &common].concat());
        let socket = listener.accept().unwrap().0;
        let mut session = agree(Role::Server, "bob", &alice, &socket).unwrap();
        let output = BufReader::new(tool.child.stdout.take().unwrap());
        let mut lines = output.lines().map(Result::unwrap);
        assert!(lines.any(|line| line.contains("Simple Client Mode")));
        tool.input.as_mut().unwrap().write_all(b"from bob\n").unwrap();
        assert_eq!(receive(&mut session, &socket, 9), b"from bob\n");
        send(&mut session, &socket, b"from alice\n");
        assert!(lines.any(|line| line == "from alice"));
    }
    let _nobody = start(&site, "gnutls-cli", CIPHERS[0], &common);
    let socket = listener.accept().unwrap().0;
    let refused = agree(Role::Server, "bob", &alice, &socket).unwrap_err().text;
    assert!(refused.contains("bob presented no certificate"), "{refused}");
}
