//! Bytes become records, and records become bytes: the part of TLS that runs for as long as a connection does.
//!
//! rustls makes the handshake and gives its keys away; its ciphers encrypt here. So the engine decides when bytes are
//! copied, and no key ever changes: a kernel could not follow (`spec/wire-protocol.md` §2.8).

use std::ops::Range;
use std::os::fd::BorrowedFd;

use bytes::Bytes;
use rustls::crypto::cipher::{
    InboundOpaqueMessage, MessageDecrypter, MessageEncrypter, OutboundChunks, OutboundPlainMessage,
};
use rustls::{
    AlertDescription, ConnectionTrafficSecrets, ContentType, ProtocolVersion, SupportedCipherSuite,
};

use crate::handshake::{Failure, refusal};
use crate::kernel;

/// Most bytes of a record.
pub const RECORD_MAX: usize = 16 << 10;
/// Bytes in front of a record.
pub const HEADER_LEN: usize = 5;
/// Most bytes of a record on the line, with its header.
pub const SEALED_MAX: usize = HEADER_LEN + RECORD_MAX + 256;
/// The message of a handshake that may follow it.
const NEW_SESSION_TICKET: u8 = 4;
/// Chunks of one record: as many small packets as fit.
const CHUNKS_MAX: usize = 256;

/// Bytes of the record that begins with this header. `None`: it is no record of TLS.
pub(crate) fn record_len(header: [u8; HEADER_LEN]) -> Option<usize> {
    let [20..=23, 3, _, high, low] = header else { return None };
    let len = HEADER_LEN + usize::from(u16::from_be_bytes([high, low]));
    (HEADER_LEN + 1..=SEALED_MAX).contains(&len).then_some(len)
}

/// Both directions of an encrypted stream.
#[derive(Debug)]
pub struct Session {
    /// What goes out.
    pub sealer: Sealer,
    /// What comes in.
    pub opener: Opener,
}

impl Session {
    /// With a `socket` the kernel encrypts what goes out there, if it can.
    pub(crate) fn new(
        peer: &str,
        socket: Option<BorrowedFd<'_>>,
        suite: SupportedCipherSuite,
        sending: (u64, ConnectionTrafficSecrets),
        receiving: (u64, ConnectionTrafficSecrets),
    ) -> Option<Self> {
        let algorithm = suite.tls13()?.aead_alg;
        let keys = |secrets| match secrets {
            ConnectionTrafficSecrets::Aes128Gcm { key, iv }
            | ConnectionTrafficSecrets::Aes256Gcm { key, iv }
            | ConnectionTrafficSecrets::Chacha20Poly1305 { key, iv } => Some((key, iv)),
            _ => None,
        };
        let in_kernel = socket.is_some_and(|socket| kernel::encrypts(socket, &sending.1, sending.0));
        let (out, into) = (keys(sending.1)?, keys(receiving.1)?);
        Some(Self {
            sealer: Sealer { cipher: algorithm.encrypter(out.0, out.1), next: sending.0, in_kernel },
            opener: Opener {
                cipher: algorithm.decrypter(into.0, into.1),
                next: receiving.0,
                peer: peer.to_owned(),
            },
        })
    }
}

/// Makes records.
pub struct Sealer {
    cipher: Box<dyn MessageEncrypter>,
    next: u64,
    /// The socket makes the records itself.
    in_kernel: bool,
}

impl std::fmt::Debug for Sealer {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Sealer").field("next", &self.next).finish_non_exhaustive()
    }
}

impl Sealer {
    /// What to send for all of these bytes: records, in as few as possible.
    ///
    /// # Errors
    /// The cipher fails, which it has no reason to do.
    pub fn seal(&mut self, chunks: &[Bytes]) -> Result<Vec<Bytes>, Failure> {
        if self.in_kernel {
            return Ok(chunks.to_vec());
        }
        let mut records = Vec::new();
        let mut parts: Vec<&[u8]> = Vec::new();
        let mut room = RECORD_MAX;
        for chunk in chunks {
            let mut rest = &chunk[..];
            while !rest.is_empty() {
                let (now, later) = rest.split_at(rest.len().min(room));
                parts.push(now);
                (rest, room) = (later, room - now.len());
                if room == 0 || parts.len() == CHUNKS_MAX {
                    records.push(self.record(&parts)?);
                    parts.clear();
                    room = RECORD_MAX;
                }
            }
        }
        if !parts.is_empty() {
            records.push(self.record(&parts)?);
        }
        Ok(records)
    }

    fn record(&mut self, parts: &[&[u8]]) -> Result<Bytes, Failure> {
        let plain = OutboundPlainMessage {
            typ: ContentType::ApplicationData,
            version: ProtocolVersion::TLSv1_3,
            payload: OutboundChunks::new(parts),
        };
        let sealed = self.cipher.encrypt(plain, self.next);
        let sealed = sealed.map_err(|e| Failure::lasting(format!("cannot encrypt TLS record: {e}")))?;
        self.next += 1;
        Ok(Bytes::from(sealed.encode()))
    }
}

/// Opens records.
pub struct Opener {
    cipher: Box<dyn MessageDecrypter>,
    next: u64,
    peer: String,
}

impl std::fmt::Debug for Opener {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Opener").field("next", &self.next).finish_non_exhaustive()
    }
}

/// A record that was opened where it lay.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Opened {
    /// What was in it. Empty for what is no data.
    pub data: Range<usize>,
    /// Bytes of the whole record.
    pub len: usize,
}

impl Opener {
    /// Opens the record with which `bytes` begin; `None` if it is not there as a whole.
    ///
    /// # Errors
    /// It is none, was changed on its way, or says that the peer has ended the connection.
    pub fn open(&mut self, bytes: &mut [u8]) -> Result<Option<Opened>, Failure> {
        let Some(header) = bytes.first_chunk::<HEADER_LEN>().copied() else { return Ok(None) };
        let wrong = |what: &str| Failure::lasting(format!("{}: {what}", self.peer));
        let len = record_len(header).ok_or_else(|| wrong("received an invalid TLS record header"))?;
        let Some(sealed) = bytes.get_mut(HEADER_LEN..len) else { return Ok(None) };
        let message =
            InboundOpaqueMessage::new(ContentType::ApplicationData, ProtocolVersion::TLSv1_2, sealed);
        let plain = self
            .cipher
            .decrypt(message, self.next)
            .map_err(|_| wrong("TLS record failed authentication (bad_record_mac)"))?;
        self.next += 1;
        let end = match (plain.typ, plain.payload) {
            (ContentType::ApplicationData, data) => HEADER_LEN + data.len(),
            // GnuTLS offers to resume sessions unless it is told not to. Nobody will.
            (ContentType::Handshake, [NEW_SESSION_TICKET, ..]) => HEADER_LEN,
            (ContentType::Handshake, _) => {
                return Err(wrong("unsupported TLS post-handshake message, such as KeyUpdate"));
            }
            (ContentType::Alert, [_, alert]) => {
                return Err(refusal(&self.peer, AlertDescription::from(*alert)));
            }
            _ => return Err(wrong("unexpected TLS record: neither application data nor an alert")),
        };
        Ok(Some(Opened { data: HEADER_LEN..end, len }))
    }
}
