//! One TCP connection between two relays, until both know whom they talk to. Every way in which that fails has a sentence.

use crate::packet::{self, Greeting, NoGreeting, Stranger, VERSION, Word};
use crate::tls::encrypt;
use palisade_tls::Role;
use socket2::{SockRef, TcpKeepalive};
use std::io;
use std::net::SocketAddr;
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpSocket, TcpStream};
use tokio::time::timeout;

/// How long a connection may take, and then all that is said before the first packet.
const CONNECT_MAX: Duration = Duration::from_secs(10);
/// Bytes that the kernel takes before they can be sent. With more, what waits would be seen by nobody.
const UNSENT_MAX: u32 = 128 << 10;
/// For the same reason DRBD's bytes do not wait in sockets: the system would let that grow to many MiB.
pub const FOR_DRBD: Buffers = Buffers { send: 0, receive: 1 << 20 };

/// What comes from the other relay, decrypted.
pub type Reader = Box<dyn AsyncRead + Send + Unpin>;
/// What goes to it.
pub type Writer = Box<dyn AsyncWrite + Send + Unpin>;

/// A connection between two relays, encrypted or not.
pub struct Line {
    /// See [`Reader`].
    pub reader: Reader,
    /// See [`Writer`].
    pub writer: Writer,
}

impl From<TcpStream> for Line {
    fn from(socket: TcpStream) -> Self {
        let (reader, writer) = socket.into_split();
        Self { reader: Box::new(reader), writer: Box::new(writer) }
    }
}

/// Both ends, and how they talk.
#[derive(Clone, Debug)]
pub struct Ends {
    /// Address of this relay.
    pub own: SocketAddr,
    /// Address of the other one.
    pub peer: SocketAddr,
    /// The host for which the other one's certificate has to be; without it the line is not encrypted.
    pub host: Option<String>,
}

/// Buffers of the sockets in bytes; 0 leaves them to the system.
#[derive(Clone, Copy, Debug, Default)]
pub struct Buffers {
    /// `sndbuf-size`.
    pub send: u64,
    /// `rcvbuf-size`.
    pub receive: u64,
}

/// Why there is no line. Callers are named without their port, which changes each time: the log tells each trouble once.
#[derive(Debug, thiserror::Error)]
pub enum Trouble {
    /// No TCP connection.
    #[error(
        "the other proxy at {0} cannot be reached ({1}); start palisade-proxy there, and run 'drbdadm proxy-up'"
    )]
    Unreachable(String, io::Error),
    /// The own end.
    #[error("{0} cannot be used here ({1}); it has to be an address of this host")]
    OwnAddress(SocketAddr, io::Error),
    /// Nothing is said.
    #[error("{0} does not answer like a palisade-proxy ({1}); one has to run on both sides")]
    Silent(String, io::Error),
    /// No relay.
    #[error("{0} has connected to the address for the other proxy, and {1}")]
    Stranger(String, &'static str),
    /// From an address that is not the other relay's.
    #[error(
        "{0} has connected to the address for the other proxy, which is {1}; with TLS it may have any address"
    )]
    Address(String, SocketAddr),
    /// Another release.
    #[error(
        "the other proxy at {0} speaks version {1} of the relay protocol, this one {VERSION}; install the same release on both sides"
    )]
    Version(String, u16),
    /// The other relay says why not.
    #[error("the other proxy at {0} says: {1}")]
    Refused(String, String),
    /// Certificates, or one side without TLS.
    #[error("no encrypted connection with the other proxy at {0}: {1}")]
    Tls(String, String),
}

const SPEAKS_DRBD: &str = "it is a DRBD without a proxy; run 'drbdadm proxy-up' there, too";
const NO_PROXY: &str = "it is no palisade-proxy; nothing was passed on";
const ENCRYPTS: &str =
    "it encrypts and this one does not; name its host in [tls] of proxy.toml, and run 'drbdadm proxy-up'";
const IN_CLEAR: &str = "it does not encrypt and this one does; name this host in [tls] of proxy.toml there, and run 'drbdadm proxy-up'";

/// Calls the other relay; `name` is what this one calls the connection.
///
/// # Errors
/// Nobody is there, or it is not the right one.
pub async fn call(ends: &Ends, buffers: Buffers, word: Word, name: &str) -> Result<Line, Trouble> {
    let peer = || ends.peer.to_string();
    let late = || io::Error::from(io::ErrorKind::TimedOut);
    let connected = timeout(CONNECT_MAX, connect(ends.own, ends.peer, buffers)).await;
    let line = connected.unwrap_or_else(|_| Err(Trouble::Unreachable(peer(), late())))?;
    let introduce = async {
        let mut line = match &ends.host {
            None => line.into(),
            Some(host) => {
                encrypt(line, Role::Client, host).await.map_err(|e| Trouble::Tls(peer(), e.text))?
            }
        };
        // A certificate may be refused when this side is done with the handshake.
        let silent = |e: io::Error| match ends.host {
            Some(_) => Trouble::Tls(peer(), e.to_string()),
            None => Trouble::Silent(peer(), e),
        };
        packet::greet(&mut line.writer, word, name).await.map_err(silent)?;
        match packet::greeting(&mut line.reader).await {
            Ok(Greeting { word: Some(Word::Welcome), version: VERSION, .. }) => Ok(line),
            Ok(Greeting { word: Some(Word::No), version: VERSION, text }) => {
                Err(Trouble::Refused(peer(), text))
            }
            Ok(Greeting { version, .. }) => Err(Trouble::Version(peer(), version)),
            Err(NoGreeting::Lost(e)) => Err(silent(e)),
            Err(NoGreeting::Stranger(_)) => Err(silent(io::ErrorKind::InvalidData.into())),
        }
    };
    timeout(CONNECT_MAX, introduce).await.unwrap_or_else(|_| Err(Trouble::Silent(peer(), late())))
}

/// A connection from the address of `own`, with any port.
async fn connect(own: SocketAddr, peer: SocketAddr, buffers: Buffers) -> Result<TcpStream, Trouble> {
    let socket = from(own).map_err(|e| Trouble::OwnAddress(own, e))?;
    // Before the connection: the size of the window depends on it.
    set_buffers(&SockRef::from(&socket), buffers);
    let line = socket.connect(peer).await.map_err(|e| Trouble::Unreachable(peer.to_string(), e))?;
    tune(&line);
    Ok(line)
}

/// A socket that is bound to an address, with any port.
///
/// # Errors
/// The host does not have the address.
pub fn from(mut own: SocketAddr) -> io::Result<TcpSocket> {
    let socket = if own.is_ipv4() { TcpSocket::new_v4() } else { TcpSocket::new_v6() }?;
    own.set_port(0);
    socket.bind(own)?;
    Ok(socket)
}

/// Larger buffers than the system allows are cut by the kernel, as for every program.
pub fn set_buffers(socket: &SockRef<'_>, buffers: Buffers) {
    let size = |bytes: u64| usize::try_from(bytes).ok().filter(|bytes| *bytes > 0);
    let sizes = [
        size(buffers.send).map(|size| socket.set_send_buffer_size(size)),
        size(buffers.receive).map(|size| socket.set_recv_buffer_size(size)),
    ];
    for error in sizes.into_iter().flatten().filter_map(Result::err) {
        tracing::debug!("the buffer of a socket keeps its size: {error}");
    }
}

/// What every socket between the relays gets.
fn tune(line: &TcpStream) {
    let socket = SockRef::from(line);
    let alive = TcpKeepalive::new().with_time(Duration::from_secs(30)).with_interval(Duration::from_secs(10));
    let set = line
        .set_nodelay(true)
        .and_then(|()| socket.set_tcp_keepalive(&alive))
        .and_then(|()| socket.set_tcp_notsent_lowat(UNSENT_MAX));
    if let Err(error) = set {
        tracing::debug!("a socket keeps its settings: {error}");
    }
}

/// Finds out who has called. The greeting is not answered yet.
///
/// # Errors
/// It is not the other relay, or one that this relay cannot talk to. It was told why.
pub async fn answer(line: TcpStream, from: SocketAddr, ends: &Ends) -> Result<(Line, Greeting), Trouble> {
    tune(&line);
    let who = || from.ip().to_string();
    let introduce = async {
        let mut first = [0];
        line.peek(&mut first).await.map_err(|e| Trouble::Silent(who(), e))?;
        let encrypts = first == [packet::TLS];
        let mut line = match &ends.host {
            Some(host) if encrypts => {
                encrypt(line, Role::Server, host).await.map_err(|e| Trouble::Tls(who(), e.text))?
            }
            _ => line.into(),
        };
        let greeting = packet::greeting(&mut line.reader).await.map_err(|e| match e {
            NoGreeting::Lost(e) => Trouble::Silent(who(), e),
            NoGreeting::Stranger(Stranger::Drbd) => Trouble::Stranger(who(), SPEAKS_DRBD),
            NoGreeting::Stranger(Stranger::Tls) => Trouble::Stranger(who(), ENCRYPTS),
            NoGreeting::Stranger(Stranger::Unknown) => Trouble::Stranger(who(), NO_PROXY),
        })?;
        let trouble = if ends.host.is_some() && !encrypts {
            Trouble::Stranger(who(), IN_CLEAR)
        } else if greeting.version != VERSION {
            Trouble::Version(who(), greeting.version)
        } else if ends.host.is_none() && from.ip() != ends.peer.ip() {
            Trouble::Address(who(), ends.peer)
        } else {
            return Ok((line, greeting));
        };
        // Whether it hears that does not matter: this side's log says the same.
        let _ = packet::greet(&mut line.writer, Word::No, &trouble.to_string()).await;
        Err(trouble)
    };
    let late = || Trouble::Silent(who(), io::ErrorKind::TimedOut.into());
    timeout(CONNECT_MAX, introduce).await.unwrap_or_else(|_| Err(late()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::settings::Settings;

    #[tokio::test]
    async fn sockets_have_the_configured_buffers() {
        let mut settings = Settings::default();
        settings.set("sndbuf-size", "20000").unwrap();
        settings.set("rcvbuf-size", "30000").unwrap();
        let door = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let own: SocketAddr = "127.0.0.1:0".parse().unwrap();
        let line = connect(own, door.local_addr().unwrap(), settings.buffers()).await.unwrap();
        let socket = SockRef::from(&line);
        // The kernel adds as much for its own needs.
        assert_eq!(
            (socket.send_buffer_size().unwrap(), socket.recv_buffer_size().unwrap()),
            (40_000, 60_000)
        );
    }
}
