//! What proxies say to each other: one greeting each way, then packets with the bytes of one stream.
//!
//! | greeting | bytes |
//! | --- | --- |
//! | mark `PALIRELY` | 8 |
//! | version of this format, big-endian | 2 |
//! | word: [`Word`] | 1 |
//! | length of the text, big-endian | 2 |
//! | text: who calls, or why not | up to 1024 |
//!
//! | packet | bytes |
//! | --- | --- |
//! | 0: not compressed, 1: by zstd, 2: by zstd with a new history | 1 |
//! | size of the data, size of what follows, CRC-32C of the data; all big-endian | 12 |
//!
//! A packet of zeros ends a direction. If the connection ends without it, the bytes behind are lost.

use crate::codec::{Packer, Unpacker, damaged};
use std::io::{self, ErrorKind};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};

/// Version of what is described above.
pub const VERSION: u16 = 1;
/// Most bytes of data in a packet.
pub const DATA_MAX: usize = 128 << 10;
/// First byte of a TLS handshake.
pub const TLS: u8 = 0x16;
const MARK: [u8; 8] = *b"PALIRELY";
const TEXT_MAX: usize = 1024;
const HEAD: usize = 13;
const PLAIN: u8 = 0;
const PACKED: u8 = 1;
const PACKED_RESET: u8 = 2;
/// What data that cannot be compressed grows by, with room to spare.
const PACKED_MAX: usize = DATA_MAX + DATA_MAX / 16 + 1024;
/// Smaller pieces are sent as they are: the acknowledgements on DRBD's control stream, for example.
const PACK_MIN: usize = 256;
/// From here on another thread packs and unpacks, and other streams do not wait for it.
const THREAD_MIN: usize = 8 << 10;

/// What a greeting is about.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Word {
    /// The caller asks whether the other proxy is there, again and again.
    Watch = 1,
    /// The caller has a stream of its DRBD.
    Stream = 2,
    /// Go on.
    Welcome = 3,
    /// The text says why not.
    No = 4,
}

/// The first thing each side says.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Greeting {
    /// Version of the format.
    pub version: u16,
    /// What it is about; `None` is a word of another version.
    pub word: Option<Word>,
    /// Who calls, or why not.
    pub text: String,
}

/// Somebody else's first bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum UnknownClient {
    /// A DRBD without a proxy.
    Drbd,
    /// A proxy that encrypts, or another client of TLS.
    Tls,
    /// No proxy.
    Unknown,
}

impl UnknownClient {
    /// Who begins like this; `None` is a proxy.
    pub fn of(first: &[u8]) -> Option<Self> {
        match first {
            [0x83 | 0x84, 0x74, 0x02, 0x67, ..] | [0x86, 0x20, 0xec, 0x20, ..] => Some(Self::Drbd),
            [TLS, 0x03, ..] => Some(Self::Tls),
            _ if !first.is_empty() && MARK.starts_with(first.get(..MARK.len()).unwrap_or(first)) => None,
            _ => Some(Self::Unknown),
        }
    }
}

/// Why there is no greeting.
#[derive(Debug)]
pub enum NoGreeting {
    /// The connection ended, or broke.
    Lost(io::Error),
    /// Somebody else is there.
    UnknownClient(UnknownClient),
}

impl From<io::Error> for NoGreeting {
    fn from(error: io::Error) -> Self {
        Self::Lost(error)
    }
}

/// Sends a greeting.
///
/// # Errors
/// The connection is lost.
pub async fn greet(link: &mut (impl AsyncWrite + Unpin), word: Word, text: &str) -> io::Result<()> {
    let mut end = text.len().min(TEXT_MAX);
    while !text.is_char_boundary(end) {
        end -= 1;
    }
    let text = text.get(..end).unwrap_or_default();
    let mut out = MARK.to_vec();
    out.extend(VERSION.to_be_bytes());
    out.push(word as u8);
    out.extend(u16::try_from(text.len()).unwrap_or_default().to_be_bytes());
    out.extend(text.as_bytes());
    link.write_all(&out).await?;
    link.flush().await
}

/// Reads a greeting. Other people's text is made safe for logs.
///
/// # Errors
/// There is none.
pub async fn greeting(link: &mut (impl AsyncRead + Unpin)) -> Result<Greeting, NoGreeting> {
    let mut mark = [0; MARK.len()];
    let mut count = 0;
    while let Some(rest) = mark.get_mut(count..).filter(|rest| !rest.is_empty()) {
        let read = link.read(rest).await?;
        if read == 0 {
            return Err(NoGreeting::Lost(ErrorKind::UnexpectedEof.into()));
        }
        count += read;
        if let Some(unknown_client) = UnknownClient::of(mark.get(..count).unwrap_or_default()) {
            return Err(NoGreeting::UnknownClient(unknown_client));
        }
    }
    let version = link.read_u16().await?;
    let word = match link.read_u8().await? {
        1 => Some(Word::Watch),
        2 => Some(Word::Stream),
        3 => Some(Word::Welcome),
        4 => Some(Word::No),
        _ => None,
    };
    let size = usize::from(link.read_u16().await?);
    if size > TEXT_MAX {
        return Err(NoGreeting::UnknownClient(UnknownClient::Unknown));
    }
    let mut text = vec![0; size];
    link.read_exact(&mut text).await?;
    Ok(Greeting { version, word, text: palisade_control::render::plain(&String::from_utf8_lossy(&text)) })
}

/// A packet of these bytes, ready to be sent; without a packer they stay as they are.
///
/// # Errors
/// The data cannot be compressed.
pub async fn pack(mut packer: Option<Packer>, data: Vec<u8>) -> io::Result<(Option<Packer>, Vec<u8>)> {
    let here = packer.is_none() || data.len() < THREAD_MIN;
    let pack = move || packet(packer.as_mut(), &data).map(|packet| (packer, packet));
    if here { pack() } else { tokio::task::spawn_blocking(pack).await? }
}

fn packet(packer: Option<&mut Packer>, data: &[u8]) -> io::Result<Vec<u8>> {
    let mut out = Vec::with_capacity(HEAD + data.len());
    out.resize(HEAD, 0);
    let kind = if let Some(packer) = packer.filter(|_| data.len() >= PACK_MIN) {
        if packer.pack(data, &mut out)? { PACKED_RESET } else { PACKED }
    } else {
        out.extend_from_slice(data);
        PLAIN
    };
    let size = |bytes: usize| u32::try_from(bytes).map_err(io::Error::other);
    let mut head = vec![kind];
    for value in [size(data.len())?, size(out.len() - HEAD)?, crc32c::crc32c(data)] {
        head.extend(value.to_be_bytes());
    }
    out.splice(..HEAD, head);
    Ok(out)
}

/// The packet that ends a direction.
pub const END: [u8; HEAD] = [0; HEAD];

/// The data of the next packet; `None` at the end of the direction. Also gives the bytes that it took on the link.
///
/// # Errors
/// The connection is lost, or the packet is damaged.
pub async fn unpack(
    link: &mut (impl AsyncRead + Unpin),
    mut unpacker: Unpacker,
) -> io::Result<Option<(Unpacker, Vec<u8>, usize)>> {
    let mut head = [0; HEAD];
    link.read_exact(&mut head).await?;
    if head == END {
        return Ok(None);
    }
    let [kind, sizes @ ..] = head;
    let (words, _) = sizes.as_chunks::<4>();
    let mut words = words.iter().map(|word| u32::from_be_bytes(*word));
    let mut next = || words.next().unwrap_or_default();
    let (size, packed_size, sum) = (next() as usize, next() as usize, next());
    if size == 0 || size > DATA_MAX || packed_size > PACKED_MAX {
        return Err(damaged("invalid packet size"));
    }
    let mut packed = vec![0; packed_size];
    link.read_exact(&mut packed).await?;
    let open = move || {
        let data = match kind {
            PLAIN if packed_size == size => packed,
            PACKED | PACKED_RESET => unpacker.unpack(&packed, size, kind == PACKED_RESET)?,
            _ => return Err(damaged("unknown packet type or packet size mismatch")),
        };
        if crc32c::crc32c(&data) != sum {
            return Err(damaged("packet checksum mismatch"));
        }
        Ok(Some((unpacker, data, HEAD + packed_size)))
    };
    if kind == PLAIN || size < THREAD_MIN { open() } else { tokio::task::spawn_blocking(open).await? }
}

#[cfg(test)]
mod tests {
    use super::*;
    #[tokio::test]
    async fn packets_bring_the_data_and_the_end() {
        for level in [None, Some(3)] {
            let mut packer = level.map(|level| Packer::new(level).unwrap());
            let pieces =
                [vec![7; 100], vec![8; DATA_MAX], (0..=255).cycle().take(70_000).collect(), vec![9; 5000]];
            let mut link = Vec::new();
            for piece in &pieces {
                let (next, packet) = pack(packer, piece.clone()).await.unwrap();
                packer = next;
                link.extend(packet);
            }
            link.extend(END);
            let (mut link, mut unpacker) = (link.as_slice(), Unpacker::default());
            for piece in &pieces {
                let (next, data, _) = unpack(&mut link, unpacker).await.unwrap().unwrap();
                unpacker = next;
                assert_eq!(&data, piece, "{level:?}");
            }
            assert!(unpack(&mut link, unpacker).await.unwrap().is_none());
        }
    }

    #[tokio::test]
    async fn what_was_changed_on_its_way_is_not_delivered() {
        let (_, packet) = pack(None, vec![5; 4096]).await.unwrap();
        for at in [0, 1, 5, 9, HEAD, 4000] {
            let mut damaged = packet.clone();
            damaged[at] ^= 0x40;
            assert!(unpack(&mut damaged.as_slice(), Unpacker::default()).await.is_err(), "byte {at}");
        }
        let cut = &packet[..packet.len() - 1];
        assert!(unpack(&mut &*cut, Unpacker::default()).await.is_err());
    }

    #[tokio::test]
    async fn greetings_are_told_from_everything_else() {
        let mut link = Vec::new();
        greet(&mut link, Word::Stream, "r0-bob-alice\x1b[2J").await.unwrap();
        let found = greeting(&mut link.as_slice()).await.unwrap();
        assert_eq!((found.version, found.word), (VERSION, Some(Word::Stream)));
        assert_eq!(found.text, "r0-bob-alice\u{fffd}[2J");
        for (bytes, who) in [
            (&[0x83, 0x74, 0x02, 0x67, 0xff, 0xf2, 0, 0][..], UnknownClient::Drbd),
            (&[0x16, 3, 1, 2, 0, 1, 0, 1], UnknownClient::Tls),
            (b"GET / HTTP/1.1\r\n", UnknownClient::Unknown),
            (b"PALISADE", UnknownClient::Unknown),
        ] {
            let Err(NoGreeting::UnknownClient(found)) = greeting(&mut &*bytes).await else {
                panic!("{bytes:?}")
            };
            assert_eq!(found, who);
        }
        assert!(matches!(greeting(&mut &b"PALI"[..]).await, Err(NoGreeting::Lost(_))));
    }
}
