//! Two proxies as processes, with real sockets between them, and tests that play DRBD on both sides.
#![allow(clippy::disallowed_methods, clippy::unwrap_used, clippy::panic)]

use palisade_tls::authority::{Authority, Pair, new_authority, new_key, public_key};
use palisade_tls::paths::VARIABLE;
use socket2::{Domain, SockAddr, Socket, Type};
use std::io::{BufRead, BufReader, ErrorKind, Read, Write};
use std::net::{Ipv4Addr, Shutdown, SocketAddr, TcpListener, TcpStream};
use std::os::unix::fs::PermissionsExt;
use std::os::unix::net::UnixStream;
use std::os::unix::process::CommandExt;
use std::path::PathBuf;
use std::process::{Child, Command, Output, Stdio};
use std::sync::atomic::{AtomicU8, Ordering};
use std::sync::mpsc::{Receiver, channel};
use std::time::{Duration, Instant};

/// Far more than anything takes here.
const TEST_TIMEOUT: Duration = Duration::from_secs(60);
const DRBD: u16 = 7789;
const INSIDE: u16 = 7790;
const OUTSIDE: u16 = 7791;

/// A host: addresses of its own, a proxy, and the place of its DRBD.
struct Host {
    net: [u8; 2],
    host: u8,
    folder: tempfile::TempDir,
    proxy: Option<(Child, Receiver<String>)>,
}

impl Host {
    /// Two hosts with addresses that no other test has.
    fn two() -> (Self, Self) {
        static COUNT: AtomicU8 = AtomicU8::new(0);
        let [high, low] = (std::process::id() as u16).to_be_bytes();
        let net = [high | 1, low];
        let host = COUNT.fetch_add(10, Ordering::Relaxed);
        let node = |host| Self { net, host, folder: tempfile::tempdir().unwrap(), proxy: None };
        (node(host + 1), node(host + 2))
    }

    fn at(&self, port: u16) -> SocketAddr {
        // One address for DRBD, one for the relay, as with a relay on a host of its own.
        let [a, b] = self.net;
        let host = if port == DRBD { self.host } else { self.host + 4 };
        (Ipv4Addr::new(127, a, b, host), port).into()
    }

    fn program(&self) -> Command {
        let mut program = Command::new(env!("CARGO_BIN_EXE_palisade-proxy"));
        program.arg("--socket").arg(self.folder.path().join("socket"));
        program
    }

    fn write(&self, name: &str, text: &str) -> PathBuf {
        let path = self.folder.path().join(name);
        std::fs::write(&path, text).unwrap();
        path
    }

    fn start(&mut self) {
        let config = self.folder.path().join("proxy.toml");
        if !config.exists() {
            self.write("proxy.toml", "");
        }
        let mut program = self.program();
        program.args(["run", "--config"]).arg(config).env(VARIABLE, self.folder.path().join("tlshd"));
        program.stderr(Stdio::piped());
        let mut proxy = program.spawn().unwrap();
        let log = BufReader::new(proxy.stderr.take().unwrap());
        let (sender, lines) = channel();
        std::thread::spawn(move || {
            for line in log.lines().map_while(Result::ok) {
                eprintln!("{line}");
                let _ = sender.send(line);
            }
        });
        self.proxy = Some((proxy, lines));
        let end = Instant::now() + TEST_TIMEOUT;
        while !self.ctl(&["-c", "help"]).status.success() {
            assert!(Instant::now() < end, "the proxy does not start");
            std::thread::yield_now();
        }
    }

    fn kill(&mut self) {
        if let Some((mut proxy, _)) = self.proxy.take() {
            proxy.kill().unwrap();
            proxy.wait().unwrap();
        }
    }

    /// Waits for a line of the log.
    fn says(&self, text: &str) -> String {
        self.says_all(&[text])
    }

    /// Waits for several, in any order, and gives the last one.
    fn says_all(&self, texts: &[&str]) -> String {
        let end = Instant::now() + TEST_TIMEOUT;
        let (_, lines) = self.proxy.as_ref().unwrap();
        let mut missing = texts.to_vec();
        loop {
            let left = end.saturating_duration_since(Instant::now());
            let line = lines.recv_timeout(left).unwrap_or_else(|_| panic!("the log never says {missing:?}"));
            missing.retain(|text| !line.contains(text));
            if missing.is_empty() {
                return line;
            }
        }
    }

    fn ctl(&self, words: &[&str]) -> Output {
        self.program().arg("ctl").args(words).output().unwrap()
    }

    fn must(&self, command: &str) -> String {
        let output = self.ctl(&["-c", command]);
        assert!(output.status.success(), "{command}: {}", String::from_utf8_lossy(&output.stderr));
        String::from_utf8(output.stdout).unwrap()
    }

    /// Waits until the output of a command is as wanted. A stream leaves the lists only after its sockets are closed.
    fn shows(&self, command: &str, wanted: impl Fn(&str) -> bool) {
        let end = Instant::now() + TEST_TIMEOUT;
        loop {
            let shown = self.must(command);
            if wanted(&shown) {
                return;
            }
            assert!(Instant::now() < end, "{command}: {shown}");
        }
    }

    fn refuses(&self, command: &str) -> String {
        let output = self.ctl(&["-c", command]);
        assert_eq!(output.status.code(), Some(10), "{command}");
        String::from_utf8(output.stderr).unwrap()
    }

    fn add(&self, other: &Self, options: &str) {
        let [inside, peer, outside, drbd] =
            [self.at(INSIDE), other.at(OUTSIDE), self.at(OUTSIDE), self.at(DRBD)];
        self.must(&format!("add connection r0 {inside} {peer} {outside} {drbd} {options}"));
    }

    /// Its DRBD listens.
    fn listen(&self) -> TcpListener {
        TcpListener::bind(self.at(DRBD)).unwrap()
    }

    /// Its DRBD connects, from its own address.
    fn connect(&self) -> TcpStream {
        connect(self.at(DRBD), self.at(INSIDE))
    }
}

impl Drop for Host {
    fn drop(&mut self) {
        self.kill();
    }
}

fn connect(mut from: SocketAddr, to: SocketAddr) -> TcpStream {
    from.set_port(0);
    let socket = Socket::new(Domain::IPV4, Type::STREAM, None).unwrap();
    socket.bind(&SockAddr::from(from)).unwrap();
    socket.connect(&SockAddr::from(to)).unwrap();
    let stream = TcpStream::from(socket);
    stream.set_read_timeout(Some(TEST_TIMEOUT)).unwrap();
    stream
}

/// Two proxies that know each other.
fn connected(options: &str) -> (Host, Host) {
    let (mut a, mut b) = Host::two();
    a.start();
    b.start();
    a.add(&b, options);
    b.add(&a, options);
    a.says("connected to the peer proxy");
    b.says("connected to the peer proxy");
    (a, b)
}

/// A stream from the DRBD of `a` to that of `b`, and its first bytes.
fn stream(a: &Host, b: &TcpListener, first: &[u8]) -> (TcpStream, TcpStream) {
    let mut here = a.connect();
    here.write_all(first).unwrap();
    let (mut there, _) = b.accept().unwrap();
    there.set_read_timeout(Some(TEST_TIMEOUT)).unwrap();
    let mut found = vec![0; first.len()];
    there.read_exact(&mut found).unwrap();
    assert_eq!(found, first);
    (here, there)
}

fn pattern(size: usize) -> Vec<u8> {
    (0..size).map(|n| (n / 16 % 251) as u8 ^ (n % 7) as u8).collect()
}

/// Writes until nothing more is taken, and gives the number of bytes.
fn fill(stream: &mut TcpStream, bytes: &[u8]) -> usize {
    stream.set_write_timeout(Some(Duration::from_millis(500))).unwrap();
    let mut count = 0;
    while count < bytes.len() {
        match stream.write(&bytes[count..]) {
            Ok(more) => count += more,
            Err(e) if e.kind() == ErrorKind::WouldBlock => break,
            Err(e) => panic!("{e}"),
        }
    }
    stream.set_write_timeout(None).unwrap();
    count
}

#[test]
fn the_proxy_is_confined() {
    let (a, _b) = connected("");
    // CAP_DAC_OVERRIDE, CAP_DAC_READ_SEARCH and CAP_NET_BIND_SERVICE.
    palisade_testing::Confinement::assert_sandboxed(a.proxy.as_ref().unwrap().0.id(), 0x406);
}

#[test]
fn bytes_pass_both_ways_and_so_does_the_end() {
    for plugin in ["", "zstd level 3"] {
        let (a, b) = connected("");
        if !plugin.is_empty() {
            a.must(&format!("set plugin r0 0 {plugin}"));
            b.must(&format!("set plugin r0 0 {plugin}"));
        }
        let listener = b.listen();
        let mut here = a.connect();
        here.write_all(b"\x83\x74\x02\x67\xff\xf2\0\0").unwrap();
        let (mut there, from) = listener.accept().unwrap();
        assert_eq!(from.ip(), b.at(INSIDE).ip(), "DRBD knows its peer by this address");
        let sent = pattern(3_000_000);
        let (copy, mut writer) = (sent.clone(), here.try_clone().unwrap());
        let writing = std::thread::spawn(move || {
            writer.write_all(&copy).unwrap();
            writer.shutdown(Shutdown::Write).unwrap();
        });
        let mut found = Vec::new();
        there.read_to_end(&mut found).unwrap();
        writing.join().unwrap();
        assert!(found[8..] == sent, "{plugin}");
        // The other direction goes on after one has ended.
        there.write_all(&sent).unwrap();
        drop(there);
        found.clear();
        here.read_to_end(&mut found).unwrap();
        assert!(found == sent, "{plugin}");
        a.shows("show subconnections", str::is_empty);
    }
}

#[test]
fn a_full_buffer_delays_neither_the_control_stream_nor_loses_a_byte() {
    let (a, b) = connected("--memlimit=4M");
    let listener = b.listen();
    let (mut data, mut slow) = stream(&a, &listener, b"data");
    let (mut control, mut answers) = stream(&a, &listener, b"meta");
    let bytes = pattern(64 << 20);
    let taken = fill(&mut data, &bytes);
    assert!((4 << 20..bytes.len()).contains(&taken), "{taken}");
    let usage = a.must("show memusage");
    assert!(usage.contains("of 4 MiB") && !usage.contains("\t0 B"), "{usage}");
    a.shows("show connections", |line| line.starts_with("r0\tConnected\t2\t"));

    // The data is not read until all pings are answered, so a ping that waited for it would time out.
    for byte in 0..100 {
        control.write_all(&[byte]).unwrap();
        let mut found = [0];
        answers.read_exact(&mut found).unwrap();
        answers.write_all(&found).unwrap();
        control.read_exact(&mut found).unwrap();
        assert_eq!(found, [byte]);
    }

    let mut found = vec![0; taken];
    slow.read_exact(&mut found).unwrap();
    assert!(found == bytes[..taken]);
}

#[test]
fn the_application_writes_at_local_speed_while_the_link_is_slow() {
    let (a, b) = connected("--memlimit=32M --bwlimit=32k");
    let listener = b.listen();
    let (mut data, mut there) = stream(&a, &listener, b"data");
    let bytes = pattern(16 << 20);
    // The link would need more than eight minutes for that.
    let copy = bytes.clone();
    let writer = std::thread::spawn(move || data.write_all(&copy).map(|()| data));
    palisade_testing::Wait::every_ms(TEST_TIMEOUT, 10).until("the write", || writer.is_finished());
    let _data = writer.join().unwrap().unwrap();
    let begun = Instant::now();
    a.must("set bwlimit r0 5M");
    let mut found = vec![0; bytes.len()];
    there.read_exact(&mut found).unwrap();
    let arrived = begun.elapsed();
    assert!(found == bytes);
    assert!(arrived > Duration::from_secs(2), "{arrived:?}");
}

#[test]
fn a_plugin_changes_while_bytes_flow() {
    let (a, b) = connected("");
    let listener = b.listen();
    let (mut data, mut there) = stream(&a, &listener, b"data");
    let bytes = pattern(1 << 20);
    for plugin in ["zstd", "lzma contexts 2 level 3", "lz4", "END", "zlib level 1"] {
        a.must(&format!("set plugin r0 0 {plugin}"));
        data.write_all(&bytes).unwrap();
        let mut found = vec![0; bytes.len()];
        there.read_exact(&mut found).unwrap();
        assert!(found == bytes, "{plugin}");
    }
    assert_eq!(a.must("show proxy-settings r0"), "proxy {\n    plugin {\n        zlib level 1;\n    }\n}\n");
    let sent = ((5 << 20) + 4).to_string();
    a.shows("show subconnections", |line| line.trim().split('\t').any(|field| field == sent));
}

#[test]
fn what_is_compressed_takes_less_of_the_link() {
    let bytes = pattern(1 << 20);
    for (options, plugin, is_small) in
        [("", "END", false), ("--compression=3", "END", true), ("", "zstd level 3", true)]
    {
        let (a, b) = connected(options);
        a.must(&format!("set plugin r0 0 {plugin}"));
        let listener = b.listen();
        let (mut data, mut there) = stream(&a, &listener, b"data");
        data.write_all(&bytes).unwrap();
        there.read_exact(&mut vec![0; bytes.len()]).unwrap();
        let statistics = a.must("print statistics");
        let sent = statistics.lines().find(|line| line.starts_with("palisade_proxy_line_sent_bytes_total{"));
        let sent: u64 = sent.unwrap().rsplit(' ').next().unwrap().parse().unwrap();
        assert_eq!(sent < 1 << 19, is_small, "{options} {plugin}: {sent}");
    }
}

/// Two connections lead to a proxy that has stopped. The one that was made first may take longer.
#[test]
fn a_proxy_that_does_not_answer_is_lost_after_ping_timeout() {
    let (mut a, mut b) = Host::two();
    a.start();
    b.start();
    for (number, options) in [(1, ""), (2, "--ping-timeout=1")] {
        for (own, other) in [(&a, &b), (&b, &a)] {
            let at = |node: &Host, port: u16| SocketAddr::new(node.at(port).ip(), port + 10 * number);
            let (inside, peer) = (at(own, INSIDE), at(other, OUTSIDE));
            let (outside, drbd) = (at(own, OUTSIDE), at(own, DRBD));
            own.must(&format!("add connection r{number} {inside} {peer} {outside} {drbd} {options}"));
        }
        a.says("connected to the peer proxy");
    }
    let peer = b.proxy.as_ref().unwrap().0.id().to_string();
    assert!(Command::new("kill").args(["-STOP", &peer]).status().unwrap().success());
    assert!(a.says("(ping timed out)").contains("r2: lost connection to the peer proxy"));
}

#[test]
fn a_proxy_that_dies_ends_the_streams_and_one_that_returns_serves_anew() {
    let (a, mut b) = connected("--memlimit=4M");
    let listener = b.listen();
    let (mut data, _slow) = stream(&a, &listener, b"data");
    fill(&mut data, &pattern(64 << 20));
    b.kill();
    // Nobody answers in the place of the far DRBD: the near one sees that the connection is lost.
    let mut found = Vec::new();
    assert!(data.read_to_end(&mut found).is_err() || found.is_empty());
    a.says("lost connection to the peer proxy");
    a.shows("show connections", |line| line.starts_with("r0\tConnecting\t0\t0\t"));

    b.start();
    b.add(&a, "--memlimit=4M");
    a.says("connected to the peer proxy");
    let (_data, _there) = stream(&a, &listener, b"again");
}

#[test]
fn a_drbd_that_takes_no_connection_is_not_there_for_the_other_one() {
    let (a, b) = connected("");
    let mut early = a.connect();
    early.write_all(b"early").unwrap();
    let mut found = Vec::new();
    assert!(early.read_to_end(&mut found).is_err() || found.is_empty());
    a.shows("show connections", |line| line.starts_with("r0\tProxyConnected\t"));
    let listener = b.listen();
    stream(&a, &listener, b"later");
}

#[test]
fn strangers_hear_nothing_and_are_named() {
    let (a, b) = connected("");
    let listener = b.listen();
    let stranger = SocketAddr::from((Ipv4Addr::new(127, 0, 0, 9), 0));
    let ends = |mut stream: TcpStream| {
        let mut found = Vec::new();
        let _ = stream.read_to_end(&mut found);
        String::from_utf8_lossy(&found).into_owned()
    };
    assert_eq!(ends(connect(stranger, a.at(INSIDE))), "");
    assert!(a.says("only DRBD at").contains("127.0.0.9"));
    let mut http = connect(stranger, b.at(OUTSIDE));
    http.write_all(b"GET / HTTP/1.1\r\n\r\n").unwrap();
    assert_eq!(ends(http), "");
    assert!(b.says("the client is not a palisade-proxy").contains("127.0.0.9"));
    listener.set_nonblocking(true).unwrap();
    assert!(listener.accept().is_err(), "DRBD was bothered");
}

#[test]
fn a_side_without_a_proxy_is_named_on_the_other_one() {
    let (mut a, b) = Host::two();
    a.start();
    a.add(&b, "");
    a.says("cannot connect to the peer proxy");
    a.shows("show connections", |line| {
        line.contains("Connecting") && line.contains("start palisade-proxy there")
    });

    // A DRBD that is configured without the relay connects to where the relay is expected, and reads no greeting.
    let listener = TcpListener::bind(b.at(OUTSIDE)).unwrap();
    let mut direct = connect(b.at(OUTSIDE), a.at(OUTSIDE));
    direct.write_all(b"\x83\x74\x02\x67\xff\xf2\0\0").unwrap();
    a.says("the client is DRBD without a proxy");
    let (mut called, _) = listener.accept().unwrap();
    called.write_all(b"\x83\x74\x02\x67").unwrap();
    a.says("no valid proxy handshake");
}

#[test]
fn another_version_is_named_on_both_sides() {
    let (mut a, b) = Host::two();
    let listener = TcpListener::bind(b.at(OUTSIDE)).unwrap();
    a.start();
    a.add(&b, "");
    let (mut called, _) = listener.accept().unwrap();
    called.write_all(b"PALIRELY\0\x02\x03\0\0").unwrap();
    assert!(a.says("uses protocol version 2").contains("install the same release"));

    let mut caller = connect(b.at(OUTSIDE), a.at(OUTSIDE));
    caller.write_all(b"PALIRELY\0\x02\x01\0\0").unwrap();
    let mut answer = Vec::new();
    caller.read_to_end(&mut answer).unwrap();
    assert!(String::from_utf8_lossy(&answer).contains("this proxy uses version 1"), "{answer:?}");
}

/// The host `own` gets a certificate, and encrypts its line to the host `other` at `peer`.
fn encrypt(node: &Host, authority: &Pair, own: &str, peer: &Host, other: &str) {
    let key = new_key().unwrap();
    let signer = Authority::open(authority).unwrap();
    let signed = signer.sign(&[own.to_owned()], &public_key(&key).unwrap(), 1, palisade_tls::now()).unwrap();
    let files = [("truststore", &authority.certificate), ("certificate", &signed), ("private_key", &key)];
    let lines =
        files.map(|(name, text)| format!("x509.{name}={}\n", node.write(name, text).display())).concat();
    node.write("tlshd", &format!("[authenticate.client]\n{lines}[authenticate.server]\n{lines}"));
    node.write("proxy.toml", &format!("[tls]\n'{}' = '{other}'\n", peer.at(OUTSIDE).ip()));
}

/// Both start with what is configured, and get the connection.
fn begin(a: &mut Host, b: &mut Host) {
    a.start();
    b.start();
    a.add(b, "");
    b.add(a, "");
}

#[test]
fn an_encrypted_link_carries_everything_both_ways() {
    let authority = new_authority("test", palisade_tls::now()).unwrap();
    let (mut a, mut b) = Host::two();
    encrypt(&a, &authority, "a", &b, "b");
    encrypt(&b, &authority, "b", &a, "a");
    begin(&mut a, &mut b);
    a.says("connected to the peer proxy");
    b.says("connected to the peer proxy");
    let listener = b.listen();
    let (mut here, mut there) = stream(&a, &listener, b"data");
    let bytes = pattern(3 << 20);
    for _ in 0..2 {
        let (copy, mut writer) = (bytes.clone(), here.try_clone().unwrap());
        let writing = std::thread::spawn(move || writer.write_all(&copy).unwrap());
        let mut found = vec![0; bytes.len()];
        there.read_exact(&mut found).unwrap();
        assert!(found == bytes);
        writing.join().unwrap();
        std::mem::swap(&mut here, &mut there);
    }
    drop(here);
    assert_eq!(there.read(&mut [0]).unwrap(), 0);
}

#[test]
fn a_wrong_certificate_and_a_side_without_tls_are_named() {
    let authority = new_authority("test", palisade_tls::now()).unwrap();
    let (mut a, mut b) = Host::two();
    encrypt(&a, &authority, "a", &b, "b");
    encrypt(&b, &authority, "eve", &a, "a");
    begin(&mut a, &mut b);
    a.says(&format!("{}: rejected the certificate of b: certificate is valid for eve, not b", b.at(OUTSIDE)));
    a.shows("show connections", |line| line.contains("Connecting") && line.contains("eve"));

    let (mut a, mut b) = Host::two();
    encrypt(&a, &authority, "a", &b, "b");
    begin(&mut a, &mut b);
    b.says_all(&[
        "this proxy requires TLS but the client does not use it",
        "the client uses TLS but this proxy does not",
    ]);

    // The file is read again with each connection. What it leaves out is no reason to send in clear.
    a.write("proxy.toml", "[tls]\n'192.0.2.1' = 'b'");
    let [inside, peer, outside, drbd] = [a.at(INSIDE), b.at(OUTSIDE), a.at(OUTSIDE), a.at(DRBD)];
    let refusal = a.refuses(&format!("add connection r0 {inside} {peer} {outside} {drbd}"));
    assert!(refusal.contains(&format!("\"{}\" = \"HOST\"", peer.ip())), "{refusal}");
    a.write("proxy.toml", "");
    a.add(&b, "");
    a.says("connected to the peer proxy");
}

#[test]
fn a_command_that_fails_changes_nothing_and_says_why() {
    let (mut a, b) = Host::two();
    let missing = a.ctl(&["-c", "show"]);
    assert!(String::from_utf8_lossy(&missing.stderr).contains("systemctl start palisade-proxy"));
    a.start();
    let taken = TcpListener::bind(a.at(OUTSIDE)).unwrap();
    let [inside, peer, outside, drbd] = [a.at(INSIDE), b.at(OUTSIDE), a.at(OUTSIDE), a.at(DRBD)];
    let add = format!("add connection r0 {inside} {peer} {outside} {drbd}");
    assert!(a.refuses(&add).contains("in use by another process"));
    drop(taken);
    let much = a.refuses(&format!("{add} --memlimit=900000G"));
    assert!(much.contains("memlimit") && much.contains("this machine has"), "{much}");
    assert!(a.refuses(&format!("{add} --speed=9")).contains("'speed'"));
    assert_eq!(a.must("show"), "");

    a.must(&format!("{add} --memlimit=8M"));
    let settings = a.must("show proxy-settings r0");
    assert_eq!(settings, "proxy {\n    memlimit 8M;\n}\n");
    assert!(a.refuses("set memlimit r0 900000G").contains("this machine has"));
    assert!(a.refuses("set plugin r0 0 brotli").contains("use zstd"));
    assert!(a.refuses("set memlimit r1 1M").contains("unknown connection 'r1'"));
    assert!(a.refuses("show proxy-settings r1").contains("unknown connection 'r1'"));
    let second = add.replace("r0", "r1");
    assert!(a.refuses(&second).contains("already used by connection 'r0'"));
    assert_eq!(a.must("show proxy-settings r0"), settings);

    // The same again is no change, other addresses take the place of the old ones, and an unknown name does no harm.
    a.must(&add);
    assert_eq!(a.must("show proxy-settings r0"), settings);
    let moved = SocketAddr::new(inside.ip(), 7999);
    a.must(&add.replace(&inside.to_string(), &moved.to_string()));
    drop(TcpListener::bind(inside).unwrap());
    assert!(TcpListener::bind(moved).is_err());
    a.must("del connection r0");
    a.must("del connection r0");
    drop(TcpListener::bind(moved).unwrap());
}

#[test]
fn the_client_is_what_drbdadm_and_people_call() {
    let (mut a, b) = Host::two();
    a.start();
    a.add(&b, "");
    // drbd-utils 9.22 leaves out the last -c.
    let words = ["-c", "set memlimit r0 96M", "-c", "set plugin r0 0 zlib level 6", "set plugin r0 1 END"];
    assert!(a.ctl(&words).status.success());
    assert!(a.must("show proxy-settings r0").contains("zlib level 6;"));
    assert!(a.ctl(&["show", "hconnections"]).stdout.starts_with(b"connection\tstatus"));
    let statistics = a.must("print statistics");
    assert!(
        statistics.contains("palisade_proxy_buffer_limit_bytes{connection=\"r0\"} 100663296"),
        "{statistics}"
    );

    let mut typed = a.program().arg("ctl").stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
    typed.stdin.take().unwrap().write_all(b"show memusage\n\nquit\nshutdown\n").unwrap();
    let output = typed.wait_with_output().unwrap();
    assert!(output.status.success());
    assert_eq!(String::from_utf8(output.stdout).unwrap(), "r0\t0 B\tof 96 MiB\t0 %\n");

    a.must("shutdown");
    let (mut proxy, _) = a.proxy.take().unwrap();
    assert!(proxy.wait().unwrap().success());
}

#[test]
#[ignore = "the child process of others_than_root_look_and_keep_nobody_out"]
fn guest() {
    let path = std::env::var_os("PALISADE_TEST_SOCKET").unwrap();
    let client = || UnixStream::connect(&path).unwrap();
    let ask = |command: &str| {
        let mut client = client();
        client.write_all(format!("\"{command}\"\n").as_bytes()).unwrap();
        let mut answer = String::new();
        BufReader::new(client).read_line(&mut answer).unwrap();
        answer
    };
    assert!(ask("show").starts_with("{\"Ok\""));
    assert!(ask("shutdown").contains("only root"));
    let mut idle: Vec<UnixStream> = (0..100).map(|_| client()).collect();
    assert_eq!(idle[99].read(&mut [0]).unwrap(), 0, "there is no end of seats");
    std::io::stdout().write_all(b"\nseated\n").unwrap();
    std::io::stdin().read_to_end(&mut Vec::new()).unwrap();
}

#[test]
fn others_than_root_look_and_keep_nobody_out() {
    const NOBODY: u32 = 65_534;
    let (mut a, _) = Host::two();
    a.start();
    let program = a.folder.path().join("guest");
    std::fs::copy(std::env::current_exe().unwrap(), &program).unwrap();
    std::fs::set_permissions(a.folder.path(), std::fs::Permissions::from_mode(0o755)).unwrap();
    let mut guest = Command::new(&program);
    guest.args(["--exact", "guest", "--ignored"]).env("PALISADE_TEST_SOCKET", a.folder.path().join("socket"));
    guest.uid(NOBODY).gid(NOBODY).current_dir("/").stdin(Stdio::piped()).stdout(Stdio::piped());
    let mut guest = guest.spawn().unwrap();
    let mut lines = BufReader::new(guest.stdout.take().unwrap()).lines().map_while(Result::ok);
    assert!(lines.any(|line| line == "seated"), "{}", lines.collect::<String>());
    a.must("set loglevel debug");
    drop(guest.stdin.take());
    lines.for_each(drop);
    assert!(guest.wait().unwrap().success());
}
