//! One TCP connection of DRBD, carried over the link byte by byte. Its bytes are neither read nor answered here: what DRBD
//! hears, the other DRBD has said. So a proxy that dies takes no write with it that was acknowledged by protocol B or C.

use crate::backlog::{Backlog, Budget};
use crate::codec::{Packer, Unpacker};
use crate::limiter::{Limiter, PIECE, Share};
use crate::link::{Link, Reader, Writer};
use crate::packet::{self, DATA_MAX};
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicI32, AtomicU64, Ordering};
use std::time::{Duration, Instant};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio::sync::{Notify, mpsc};

/// How long a stream of which one end has closed may stand still. An open one is ended by DRBD alone.
const STALL_TIMEOUT: Duration = Duration::from_secs(30);

/// Says which end of a stream an error is about.
fn of(end: &'static str) -> impl Fn(io::Error) -> io::Error {
    move |e| io::Error::new(e.kind(), format!("{end}: {e}"))
}

const DRBD: &str = "connection to DRBD failed";
const LINK: &str = "connection to the peer proxy failed";

/// Bytes since the beginning.
#[derive(Debug, Default)]
pub struct Counts {
    /// Read from DRBD.
    pub from_drbd: AtomicU64,
    /// Sent to the other proxy, compressed.
    pub to_link: AtomicU64,
    /// Received from the other proxy, compressed.
    pub from_link: AtomicU64,
    /// Given to DRBD.
    pub to_drbd: AtomicU64,
}

impl Counts {
    /// All of them, in this order.
    pub fn all(&self) -> [u64; 4] {
        [&self.from_drbd, &self.to_link, &self.from_link, &self.to_drbd]
            .map(|count| count.load(Ordering::Relaxed))
    }
}

fn add(count: &AtomicU64, bytes: usize) {
    count.fetch_add(bytes as u64, Ordering::Relaxed);
}

/// What is seen of a stream from outside.
#[derive(Debug)]
pub struct Stream {
    /// Of all streams of the process.
    pub number: u64,
    /// The end of DRBD.
    pub drbd: SocketAddr,
    /// This side's DRBD has made the connection.
    pub made_here: bool,
    /// Since when.
    pub begun: Instant,
    /// What waits for the link.
    pub backlog: Backlog,
    /// Bytes since then.
    pub counts: Counts,
    closing: AtomicBool,
    given_up: Notify,
}

/// What all streams of a connection follow. It may change at any time.
#[derive(Debug, Default)]
pub struct Rules {
    /// How hard to compress: a level of zstd, and 0 for not at all.
    pub level: AtomicI32,
    /// Bytes per second, of all streams together.
    pub limiter: Limiter,
}

impl Rules {
    fn packer(&self, last: Option<Packer>) -> io::Result<Option<Packer>> {
        match (self.level.load(Ordering::Relaxed), last) {
            (0, _) => Ok(None),
            (level, Some(last)) if last.level() == level => Ok(Some(last)),
            (level, _) => Packer::new(level).map(Some),
        }
    }
}

impl Stream {
    /// One that has carried nothing yet.
    pub fn new(number: u64, drbd: SocketAddr, made_here: bool, budget: Arc<Budget>) -> Self {
        Self {
            number,
            drbd,
            made_here,
            begun: Instant::now(),
            backlog: Backlog::new(budget),
            counts: Counts::default(),
            closing: AtomicBool::new(false),
            given_up: Notify::new(),
        }
    }

    /// Ends the stream if one of its ends has closed: DRBD has begun anew, and does not want the rest.
    pub fn give_up_if_closing(&self) {
        if self.closing.load(Ordering::Relaxed) {
            self.given_up.notify_one();
        }
    }

    /// Carries bytes both ways until both ends have closed.
    ///
    /// # Errors
    /// One end is lost. The other one is closed with it.
    pub async fn carry(&self, drbd: TcpStream, link: Link, rules: &Rules) -> io::Result<()> {
        drbd.set_nodelay(true)?;
        let (from_drbd, to_drbd) = drbd.into_split();
        let both = async {
            tokio::try_join!(
                self.collect(from_drbd),
                self.send(link.writer, rules),
                self.deliver(link.reader, to_drbd)
            )
        };
        tokio::select! {
            done = both => done.map(drop),
            () = self.still() => Err(io::Error::other("timed out draining a half-closed connection")),
            () = self.given_up.notified() => Ok(()),
        }
    }

    async fn collect(&self, mut drbd: OwnedReadHalf) -> io::Result<()> {
        let mut buffer = vec![0; DATA_MAX];
        loop {
            let count = drbd.read(&mut buffer).await.map_err(of(DRBD))?;
            if count == 0 {
                break;
            }
            add(&self.counts.from_drbd, count);
            self.backlog.push(buffer.get(..count).unwrap_or_default()).await;
        }
        self.closing.store(true, Ordering::Relaxed);
        self.backlog.end();
        Ok(())
    }

    /// Compresses the next piece while the last one leaves.
    async fn send(&self, mut link: Writer, rules: &Rules) -> io::Result<()> {
        let (packed, mut ready) = mpsc::channel::<Vec<u8>>(1);
        let pack = async move {
            let mut packer = None;
            while let Some(data) = self.backlog.take().await {
                let (next, packet) = packet::pack(rules.packer(packer)?, data).await?;
                packer = next;
                if packed.send(packet).await.is_err() {
                    break;
                }
            }
            io::Result::Ok(())
        };
        let leave = async {
            let mut share = Share::default();
            while let Some(packet) = ready.recv().await {
                for piece in packet.chunks(PIECE) {
                    rules.limiter.pass(&mut share, piece.len()).await;
                    link.write_all(piece).await.map_err(of(LINK))?;
                    add(&self.counts.to_link, piece.len());
                }
                link.flush().await.map_err(of(LINK))?;
                self.backlog.sent();
            }
            link.write_all(&packet::END).await?;
            link.shutdown().await
        };
        tokio::try_join!(pack, leave).map(drop)
    }

    async fn deliver(&self, mut link: Reader, mut drbd: OwnedWriteHalf) -> io::Result<()> {
        let mut unpacker = Unpacker::default();
        while let Some((next, data, size)) = packet::unpack(&mut link, unpacker).await.map_err(of(LINK))? {
            unpacker = next;
            add(&self.counts.from_link, size);
            drbd.write_all(&data).await.map_err(of(DRBD))?;
            add(&self.counts.to_drbd, data.len());
        }
        self.closing.store(true, Ordering::Relaxed);
        drbd.shutdown().await
    }

    /// Ends when the stream is closing and nothing has moved for a while.
    async fn still(&self) {
        let mut last = None;
        loop {
            tokio::time::sleep(STALL_TIMEOUT).await;
            let counts = self.counts.all();
            let moved = self.closing.load(Ordering::Relaxed).then_some(counts);
            if moved.is_some() && moved == last {
                return;
            }
            last = moved;
        }
    }
}
