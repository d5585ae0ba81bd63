//! One TCP connection between two proxies, until both know whom they talk to. Every way in which that fails has a sentence.

use crate::packet::{self, Greeting, NoGreeting, UnknownClient, VERSION, Word};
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
const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
/// Bytes that the kernel takes before they can be sent. With more, what waits would be seen by nobody.
const UNSENT_MAX: u32 = 128 << 10;
/// For the same reason DRBD's bytes do not wait in sockets: the system would let that grow to many MiB.
pub const FOR_DRBD: Buffers = Buffers { send: 0, receive: 1 << 20 };

/// What comes from the other proxy, decrypted.
pub type Reader = Box<dyn AsyncRead + Send + Unpin>;
/// What goes to it.
pub type Writer = Box<dyn AsyncWrite + Send + Unpin>;

/// A connection between two proxies, encrypted or not.
pub struct Link {
    /// See [`Reader`].
    pub reader: Reader,
    /// See [`Writer`].
    pub writer: Writer,
}

impl From<TcpStream> for Link {
    fn from(socket: TcpStream) -> Self {
        let (reader, writer) = socket.into_split();
        Self { reader: Box::new(reader), writer: Box::new(writer) }
    }
}

/// Both ends, and how they talk.
#[derive(Clone, Debug)]
pub struct Ends {
    /// Address of this proxy.
    pub own: SocketAddr,
    /// Address of the other one.
    pub peer: SocketAddr,
    /// The host for which the other one's certificate has to be; without it the link is not encrypted.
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

/// Why there is no link. Callers are named without their port, which changes each time: the log tells each trouble once.
#[derive(Debug, thiserror::Error)]
pub enum LinkError {
    /// No TCP connection.
    #[error(
        "cannot connect to the peer proxy at {0} ({1}); start palisade-proxy there and run 'drbdadm proxy-up'"
    )]
    Unreachable(String, io::Error),
    /// The own end.
    #[error("cannot bind to {0} ({1}); it must be a local address")]
    OwnAddress(SocketAddr, io::Error),
    /// Nothing is said.
    #[error("no valid proxy handshake from {0} ({1}); palisade-proxy must run on both sides")]
    Silent(String, io::Error),
    /// No proxy.
    #[error("rejected connection from {0} to the outside address: {1}")]
    UnknownClient(String, &'static str),
    /// From an address that is not the other proxy's.
    #[error(
        "rejected connection from {0} to the outside address: the peer proxy is configured as {1}; other \
         source addresses are accepted only with TLS"
    )]
    Address(String, SocketAddr),
    /// Another release.
    #[error(
        "the peer proxy at {0} uses protocol version {1}, but this proxy uses version {VERSION}; install \
         the same release on both sides"
    )]
    Version(String, u16),
    /// The other proxy says why not.
    #[error("the peer proxy at {0} reported: {1}")]
    Refused(String, String),
    /// Certificates, or one side without TLS.
    #[error("cannot establish a TLS connection with the peer proxy at {0}: {1}")]
    Tls(String, String),
}

const SPEAKS_DRBD: &str = "the client is DRBD without a proxy; run 'drbdadm proxy-up' on that host too";
const NO_PROXY: &str = "the client is not a palisade-proxy; nothing was forwarded";
const ENCRYPTS: &str = "the client uses TLS but this proxy does not; add the client's host to [tls] in proxy.toml and run \
     'drbdadm proxy-up'";
const IN_CLEAR: &str = "this proxy requires TLS but the client does not use it; add this host to [tls] in the client's \
     proxy.toml and run 'drbdadm proxy-up'";

/// Calls the other proxy; `name` is what this one calls the connection.
///
/// # Errors
/// Nobody is there, or it is not the right one.
pub async fn call(ends: &Ends, buffers: Buffers, word: Word, name: &str) -> Result<Link, LinkError> {
    let peer = || ends.peer.to_string();
    let late = || io::Error::from(io::ErrorKind::TimedOut);
    let connected = timeout(CONNECT_TIMEOUT, connect(ends.own, ends.peer, buffers)).await;
    let link = connected.unwrap_or_else(|_| Err(LinkError::Unreachable(peer(), late())))?;
    let introduce = async {
        let mut link = match &ends.host {
            None => link.into(),
            Some(host) => {
                encrypt(link, Role::Client, host).await.map_err(|e| LinkError::Tls(peer(), e.text))?
            }
        };
        // A certificate may be refused when this side is done with the handshake.
        let silent = |e: io::Error| match ends.host {
            Some(_) => LinkError::Tls(peer(), e.to_string()),
            None => LinkError::Silent(peer(), e),
        };
        packet::greet(&mut link.writer, word, name).await.map_err(silent)?;
        match packet::greeting(&mut link.reader).await {
            Ok(Greeting { word: Some(Word::Welcome), version: VERSION, .. }) => Ok(link),
            Ok(Greeting { word: Some(Word::No), version: VERSION, text }) => {
                Err(LinkError::Refused(peer(), text))
            }
            Ok(Greeting { version, .. }) => Err(LinkError::Version(peer(), version)),
            Err(NoGreeting::Lost(e)) => Err(silent(e)),
            Err(NoGreeting::UnknownClient(_)) => Err(silent(io::ErrorKind::InvalidData.into())),
        }
    };
    timeout(CONNECT_TIMEOUT, introduce).await.unwrap_or_else(|_| Err(LinkError::Silent(peer(), late())))
}

/// A connection from the address of `own`, with any port.
async fn connect(own: SocketAddr, peer: SocketAddr, buffers: Buffers) -> Result<TcpStream, LinkError> {
    let socket = from(own).map_err(|e| LinkError::OwnAddress(own, e))?;
    // Before the connection: the size of the window depends on it.
    set_buffers(&SockRef::from(&socket), buffers);
    let link = socket.connect(peer).await.map_err(|e| LinkError::Unreachable(peer.to_string(), e))?;
    tune(&link);
    Ok(link)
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
        tracing::debug!("cannot set the socket buffer size: {error}");
    }
}

/// What every socket between the proxies gets.
fn tune(link: &TcpStream) {
    let socket = SockRef::from(link);
    let alive = TcpKeepalive::new().with_time(Duration::from_secs(30)).with_interval(Duration::from_secs(10));
    let set = link
        .set_nodelay(true)
        .and_then(|()| socket.set_tcp_keepalive(&alive))
        .and_then(|()| socket.set_tcp_notsent_lowat(UNSENT_MAX));
    if let Err(error) = set {
        tracing::debug!("cannot set socket options: {error}");
    }
}

/// Finds out who has called. The greeting is not answered yet.
///
/// # Errors
/// It is not the other proxy, or one that this proxy cannot talk to. It was told why.
pub async fn answer(link: TcpStream, from: SocketAddr, ends: &Ends) -> Result<(Link, Greeting), LinkError> {
    tune(&link);
    let who = || from.ip().to_string();
    let introduce = async {
        let mut first = [0];
        link.peek(&mut first).await.map_err(|e| LinkError::Silent(who(), e))?;
        let encrypts = first == [packet::TLS];
        let mut link = match &ends.host {
            Some(host) if encrypts => {
                encrypt(link, Role::Server, host).await.map_err(|e| LinkError::Tls(who(), e.text))?
            }
            _ => link.into(),
        };
        let greeting = packet::greeting(&mut link.reader).await.map_err(|e| match e {
            NoGreeting::Lost(e) => LinkError::Silent(who(), e),
            NoGreeting::UnknownClient(UnknownClient::Drbd) => LinkError::UnknownClient(who(), SPEAKS_DRBD),
            NoGreeting::UnknownClient(UnknownClient::Tls) => LinkError::UnknownClient(who(), ENCRYPTS),
            NoGreeting::UnknownClient(UnknownClient::Unknown) => LinkError::UnknownClient(who(), NO_PROXY),
        })?;
        let problem = if ends.host.is_some() && !encrypts {
            LinkError::UnknownClient(who(), IN_CLEAR)
        } else if greeting.version != VERSION {
            LinkError::Version(who(), greeting.version)
        } else if ends.host.is_none() && from.ip() != ends.peer.ip() {
            LinkError::Address(who(), ends.peer)
        } else {
            return Ok((link, greeting));
        };
        // Whether it hears that does not matter: this side's log says the same.
        let _ = packet::greet(&mut link.writer, Word::No, &problem.to_string()).await;
        Err(problem)
    };
    let late = || LinkError::Silent(who(), io::ErrorKind::TimedOut.into());
    timeout(CONNECT_TIMEOUT, introduce).await.unwrap_or_else(|_| Err(late()))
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
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let own: SocketAddr = "127.0.0.1:0".parse().unwrap();
        let link = connect(own, listener.local_addr().unwrap(), settings.buffers()).await.unwrap();
        let socket = SockRef::from(&link);
        // The kernel adds as much for its own needs.
        assert_eq!(
            (socket.send_buffer_size().unwrap(), socket.recv_buffer_size().unwrap()),
            (40_000, 60_000)
        );
    }
}
