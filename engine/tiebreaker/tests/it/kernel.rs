//! The kernel's DRBD 9.2.18 talks to this program as it did to a kernel without a disk when it was recorded: two servers
//! connect, get their data, one of them becomes Primary, writes and stops. The answers have to be the kernel's.

use crate::common::{Agreement, Raw, links};
use crate::support::ports;
use bytes::Bytes;
use palisade_host::sockets;
use palisade_wire::{Cmd, Packet, Stream, decode, decode_header};
use std::io::{ErrorKind, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::os::fd::AsFd;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::sync::LazyLock;
use std::time::{Duration, Instant};

/// Node id of the recorded kernel without a disk.
const DISKLESS: u32 = 2;
const LIMIT: Duration = Duration::from_secs(120);

/// All nodes of this test listen on it.
static PORT: LazyLock<u16> = LazyLock::new(ports::claim);

struct Program {
    child: Child,
    dir: tempfile::TempDir,
}

impl Program {
    fn status(&self) -> String {
        let mut status = Command::new(env!("CARGO_BIN_EXE_palisade-tiebreaker"));
        let out = status.args(["status", "--socket"]).arg(self.dir.path().join("socket")).output();
        String::from_utf8(out.unwrap().stdout).unwrap()
    }
}

impl Drop for Program {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
        if std::thread::panicking() {
            eprintln!("{}", std::fs::read_to_string(self.dir.path().join("log")).unwrap_or_default());
        }
    }
}

/// The recorded configuration, with addresses of this machine.
fn program() -> Program {
    let dir = tempfile::tempdir().unwrap();
    let on = |id: u8, disk: &str| {
        format!("on vm{} {{ node-id {id}; address 127.0.0.{}:{}; disk {disk}; }}\n", id + 1, 21 + id, *PORT)
    };
    let text = format!(
        "resource r0 {{ options {{ quorum majority; on-no-quorum io-error; }}\n\
         net {{ protocol C; timeout 30; ping-int 3; connect-int 3; ping-timeout 20; socket-check-timeout 1; }}\n\
         device minor 0; meta-disk internal;\n{}{}{}connection-mesh {{ hosts vm1 vm2 vm3; }} }}\n",
        on(0, "/dev/mapper/d0"),
        on(1, "/dev/mapper/d0"),
        on(2, "none")
    );
    std::fs::write(dir.path().join("drbd.conf"), text).unwrap();
    let log = std::fs::File::create(dir.path().join("log")).unwrap();
    let child = Command::new(env!("CARGO_BIN_EXE_palisade-tiebreaker"))
        .args(["run", "--host", "vm3", "--config"])
        .arg(dir.path().join("drbd.conf"))
        .arg("--socket")
        .arg(dir.path().join("socket"))
        .arg("--state")
        .arg(dir.path().join("state"))
        .stdin(Stdio::null())
        .stderr(log)
        .spawn()
        .unwrap();
    let program = Program { child, dir };
    // Calls are taken while the program looks for the peer itself.
    let end = Instant::now() + LIMIT;
    while program.status().matches("connection:Connecting").count() < 2 {
        assert!(Instant::now() < end, "the program does not connect");
        std::thread::sleep(Duration::from_millis(10));
    }
    program
}

/// A recorded server on its side of both sockets.
struct Server {
    node: u32,
    agreement: Agreement,
    sockets: [TcpStream; 2],
    received: [Vec<u8>; 2],
}

fn index(stream: Stream) -> usize {
    usize::from(stream == Stream::Control)
}

impl Server {
    /// Opens both sockets, as the kernel does whose calls are answered.
    fn connect(node: u32) -> Self {
        let own: SocketAddr = format!("127.0.0.{}:{}", 21 + node, *PORT).parse().unwrap();
        let other = format!("127.0.0.{}:{}", 21 + DISKLESS, *PORT).parse().unwrap();
        let first = |command: u8| {
            let end = Instant::now() + LIMIT;
            loop {
                let fd = sockets::tcp_socket(own).unwrap();
                sockets::begin_connect(fd.as_fd(), other).unwrap();
                let result = loop {
                    match sockets::connected(fd.as_fd()) {
                        Some(result) => break result,
                        None => std::thread::sleep(Duration::from_millis(1)),
                    }
                };
                match result {
                    Ok(()) => {
                        let mut stream = TcpStream::from(fd);
                        stream.set_nonblocking(false).unwrap();
                        stream.set_read_timeout(Some(Duration::from_millis(5))).unwrap();
                        stream.write_all(&[0x83, 0x74, 0x02, 0x67, 0xff, command, 0, 0]).unwrap();
                        return stream;
                    }
                    // The program has not begun to listen.
                    Err(e) => assert!(Instant::now() < end, "{e}"),
                }
            }
        };
        let sockets = [first(0xf2), first(0xf1)];
        Self { node, agreement: Agreement::default(), sockets, received: [Vec::new(), Vec::new()] }
    }

    fn decode(&self, raw: &Raw) -> Packet {
        decode(&raw.header, raw.payload(), raw.stream, &self.agreement.ctx(raw)).unwrap().0
    }

    /// The next packet from the program. Its pings are answered at once.
    fn next(&mut self, stream: Stream, expected: &Packet) -> Raw {
        let end = Instant::now() + LIMIT;
        loop {
            self.receive(Stream::Control, expected);
            self.pongs();
            if stream == Stream::Data {
                self.receive(stream, expected);
            }
            if let Some(raw) = self.take(stream) {
                if is_about_data(raw.header.cmd) {
                    continue;
                }
                return raw;
            }
            assert!(Instant::now() < end, "vm{}: this did not come: {expected:?}", self.node + 1);
        }
    }

    /// Waits a moment for bytes.
    fn receive(&mut self, stream: Stream, expected: &Packet) {
        let mut buffer = [0; 4096];
        match self.sockets[index(stream)].read(&mut buffer) {
            Ok(0) => panic!("vm{}: closed where this was to come: {expected:?}", self.node + 1),
            Ok(count) => self.received[index(stream)].extend_from_slice(&buffer[..count]),
            Err(e) if matches!(e.kind(), ErrorKind::Interrupted | ErrorKind::WouldBlock) => {}
            Err(e) => panic!("vm{}: {e} where this was to come: {expected:?}", self.node + 1),
        }
    }

    /// The first packet that came in whole.
    fn take(&mut self, stream: Stream) -> Option<Raw> {
        let received = &mut self.received[index(stream)];
        let header = decode_header(received).unwrap()?;
        let len = header.header_len + header.length as usize;
        let bytes = Bytes::copy_from_slice(received.get(..len)?);
        received.drain(..len);
        Some(Raw { frame: 0, stream, side: 1, header, bytes })
    }

    /// Answers the pings that come first on the control stream.
    fn pongs(&mut self) {
        while let Some(header) = decode_header(&self.received[1]).unwrap()
            && matches!(header.cmd, Cmd::Ping | Cmd::PingAck)
            && let Some(raw) = self.take(Stream::Control)
        {
            if raw.header.cmd == Cmd::Ping {
                self.pong(&raw);
            }
        }
    }

    fn pong(&mut self, ping: &Raw) {
        let mut out = bytes::BytesMut::new();
        let ctx = self.agreement.ctx(ping);
        palisade_wire::encode(&Packet::PingAck, ping.header.volume, &ctx, &[], 0, &mut out).unwrap();
        self.sockets[index(Stream::Control)].write_all(&out).unwrap();
    }
}

/// Positions in the stream of writes and identifiers of the data seen: a node without either tells them when it likes.
fn is_about_data(cmd: Cmd) -> bool {
    matches!(cmd, Cmd::Dagtag | Cmd::UnplugRemote | Cmd::CurrentUuid | Cmd::Uuids110)
}

/// The packet without what each engine says for itself.
fn alike(mut packet: Packet) -> Packet {
    match &mut packet {
        // This engine speaks no protocols between those of 8.4 and 118, and one feature more.
        Packet::ConnectionFeatures(features) => {
            features.protocol_min = 0;
            features.features = palisade_wire::Features::empty();
        }
        // The size of its disk. The kernel names that of the device once it knows it.
        Packet::Sizes(sizes) => sizes.d_size = 0,
        _ => {}
    }
    packet
}

#[test]
fn a_recorded_kernel_gets_the_answers_of_the_kernel() {
    let recording = "../wire/tests/captures/9.2.18/30-tiebreaker.pcap.zst";
    let recording = Path::new(env!("CARGO_MANIFEST_DIR")).join(recording);
    let program = program();
    // The first connections of both servers with the diskless node, in the order in which packets were seen.
    let mut servers: Vec<Server> = Vec::new();
    let mut story: Vec<(usize, Raw)> = Vec::new();
    for link in links(&recording) {
        let features = link.iter().find_map(|raw| {
            let (packet, ..) =
                decode(&raw.header, raw.payload(), raw.stream, &palisade_wire::DecodeCtx::initial()).ok()?;
            match packet {
                Packet::ConnectionFeatures(f) if raw.side == 0 => Some(f),
                _ => None,
            }
        });
        let Some(features) = features.filter(|f| f.receiver_node_id == DISKLESS) else { continue };
        if servers.iter().any(|server| server.node == features.sender_node_id) {
            continue;
        }
        servers.push(Server::connect(features.sender_node_id));
        story.extend(link.into_iter().map(|raw| (servers.len() - 1, raw)));
    }
    assert_eq!(servers.len(), 2);
    story.sort_by_key(|(_, raw)| raw.frame);
    let (mut compared, mut differences) = (0, Vec::new());
    for (index_of, raw) in story {
        let server = &mut servers[index_of];
        let packet = server.decode(&raw);
        server.agreement.observe(&raw, &packet);
        match (raw.side, raw.header.cmd) {
            (_, Cmd::InitialData | Cmd::InitialMeta) | (0, Cmd::PingAck) | (1, Cmd::Ping | Cmd::PingAck) => {}
            (0, _) => server.sockets[index(raw.stream)].write_all(&raw.bytes).unwrap(),
            (1, cmd) if is_about_data(cmd) => {}
            // Then the recorded node became Primary itself, which this program never does.
            (1, Cmd::TwopcPrepare) => break,
            (_, _) => {
                let got = server.next(raw.stream, &packet);
                let got = server.decode(&got);
                let (got, packet) = (alike(got), alike(packet));
                if got != packet {
                    differences.push(format!(
                        "vm{}, frame {}\n  want {packet:?}\n  got  {got:?}",
                        server.node + 1,
                        raw.frame
                    ));
                }
                compared += 1;
            }
        }
    }
    assert!(differences.is_empty(), "{}", differences.join("\n"));
    assert_eq!(compared, 17, "answers that were compared");
    drop(program);
}
