//! The protocol between an outdater and its clients, and how both prove who they are.
//!
//! Three frames on one connection, one question per connection:
//!
//! ```text
//! server -> client   Greeting   nonce of the server
//! client -> server   Request    nonce of the client, who is meant, resource, time left, tag
//! server -> client   Response   result, text, tag
//! ```
//!
//! A tag is HMAC-SHA-256 over a label for the direction and everything said so far, both nonces included. So a recorded
//! question or answer cannot be used again, and an answer cannot be made from a question. All nodes share one secret.
//! The question names the host that it is meant for, so that no other host answers it.
//!
//! A frame is its length (big-endian `u16`, at most [`FRAME_BYTES_MAX`]) and that many bytes, the first of which is the
//! kind. Texts are a length byte and UTF-8. A frame with more or fewer bytes than its fields need is refused. There is
//! no I/O here.

use hmac::{Hmac, KeyInit, Mac};
use sha2::Sha256;

/// Bytes after the length.
pub const FRAME_BYTES_MAX: usize = 1024;
/// Bytes of a nonce.
pub const NONCE_BYTES: usize = 32;
/// Bytes of a tag.
pub const TAG_BYTES: usize = 32;
/// Fewest bytes of a secret.
pub const SECRET_BYTES_MIN: usize = 16;
/// Most bytes of a text.
pub const TEXT_BYTES_MAX: usize = 255;

const MAGIC: &[u8; 4] = b"PlsO";
const VERSION: u8 = 1;
const LABEL_QUESTION: &[u8] = b"palisade outdater 1: question";
const LABEL_ANSWER: &[u8] = b"palisade outdater 1: answer";

/// A number used once.
pub type Nonce = [u8; NONCE_BYTES];

/// Why bytes are no frame of this conversation.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum FrameError {
    /// Longer than any frame.
    #[error("frame length {0} exceeds the maximum of {FRAME_BYTES_MAX} bytes")]
    TooLong(usize),
    /// Not the frame that belongs here.
    #[error("malformed frame")]
    Malformed,
    /// Another version.
    #[error("unsupported outdater protocol version {0} (expected {VERSION})")]
    Version(u8),
    /// The tag does not fit.
    #[error("authentication failed: the shared secrets differ, or the message was tampered with")]
    Unauthentic,
    /// A text does not fit.
    #[error("string field is longer than {TEXT_BYTES_MAX} bytes")]
    TextTooLong,
}

/// The result of a request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[repr(u8)]
pub enum OutdateResult {
    /// The resource is outdated now.
    Outdated = 0,
    /// Its disk is Inconsistent or worse.
    Inconsistent = 1,
    /// It is Primary.
    Primary = 2,
    /// Not done; the text says why.
    Failed = 3,
}

impl OutdateResult {
    const ALL: [Self; 4] = [Self::Outdated, Self::Inconsistent, Self::Primary, Self::Failed];
}

/// The server's first frame.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Greeting {
    /// Of this connection alone.
    pub nonce: Nonce,
}

/// The client's request.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Request {
    /// Of this connection alone.
    pub nonce: Nonce,
    /// How long the client waits, in milliseconds. The server does nothing later than that after its greeting.
    pub left_ms: u32,
    /// Host name of the node that is asked.
    pub node: String,
    /// What is to be outdated.
    pub resource: String,
}

/// The server's response.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Response {
    /// The result.
    pub found: OutdateResult,
    /// For the log.
    pub text: String,
}

impl Greeting {
    /// As a frame with its length.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        frame(b'G', |body| body.extend_from_slice(&self.nonce))
    }

    /// From the bytes after the length.
    pub fn decode(body: &[u8]) -> Result<Self, FrameError> {
        let mut reader = Reader::new(body, b'G')?;
        let nonce = reader.array()?;
        reader.end()?;
        Ok(Self { nonce })
    }
}

impl Request {
    /// As a frame with its length, tagged.
    pub fn encode(&self, secret: &[u8], greeting: &Greeting) -> Result<Vec<u8>, FrameError> {
        let (node, resource) = (text(&self.node)?, text(&self.resource)?);
        let tag = self.tag(secret, greeting).finalize().into_bytes();
        Ok(frame(b'Q', |body| {
            body.extend_from_slice(&self.nonce);
            body.extend_from_slice(&self.left_ms.to_be_bytes());
            body.extend_from_slice(&node);
            body.extend_from_slice(&resource);
            body.extend_from_slice(&tag);
        }))
    }

    /// From the bytes after the length. The sender must know the secret.
    pub fn decode(body: &[u8], secret: &[u8], greeting: &Greeting) -> Result<Self, FrameError> {
        let mut reader = Reader::new(body, b'Q')?;
        let nonce = reader.array()?;
        let left_ms = u32::from_be_bytes(reader.array()?);
        let (node, resource) = (reader.text()?, reader.text()?);
        let tag: [u8; TAG_BYTES] = reader.array()?;
        reader.end()?;
        let question = Self { nonce, left_ms, node, resource };
        question.tag(secret, greeting).verify_slice(&tag).map_err(|_| FrameError::Unauthentic)?;
        Ok(question)
    }

    fn tag(&self, secret: &[u8], greeting: &Greeting) -> Hmac<Sha256> {
        let mut mac = keyed(secret, LABEL_QUESTION);
        self.said(&mut mac, greeting);
        mac
    }

    /// Everything up to here, each part with a fixed or a counted length.
    fn said(&self, mac: &mut Hmac<Sha256>, greeting: &Greeting) {
        mac.update(&greeting.nonce);
        mac.update(&self.nonce);
        mac.update(&self.left_ms.to_be_bytes());
        for text in [&self.node, &self.resource] {
            mac.update(&(text.len() as u64).to_be_bytes());
            mac.update(text.as_bytes());
        }
    }
}

impl Response {
    /// As a frame with its length, tagged.
    pub fn encode(
        &self,
        secret: &[u8],
        greeting: &Greeting,
        question: &Request,
    ) -> Result<Vec<u8>, FrameError> {
        let said = text(&self.text)?;
        let tag = self.tag(secret, greeting, question).finalize().into_bytes();
        Ok(frame(b'A', |body| {
            body.push(self.found as u8);
            body.extend_from_slice(&said);
            body.extend_from_slice(&tag);
        }))
    }

    /// From the bytes after the length. It must answer this question, and its sender must know the secret.
    pub fn decode(
        body: &[u8],
        secret: &[u8],
        greeting: &Greeting,
        question: &Request,
    ) -> Result<Self, FrameError> {
        let mut reader = Reader::new(body, b'A')?;
        let [number] = reader.array()?;
        let said = reader.text()?;
        let tag: [u8; TAG_BYTES] = reader.array()?;
        reader.end()?;
        let found = OutdateResult::ALL.get(usize::from(number)).copied().ok_or(FrameError::Malformed)?;
        let answer = Self { found, text: said };
        answer.tag(secret, greeting, question).verify_slice(&tag).map_err(|_| FrameError::Unauthentic)?;
        Ok(answer)
    }

    fn tag(&self, secret: &[u8], greeting: &Greeting, question: &Request) -> Hmac<Sha256> {
        let mut mac = keyed(secret, LABEL_ANSWER);
        question.said(&mut mac, greeting);
        mac.update(&[self.found as u8]);
        mac.update(self.text.as_bytes());
        mac
    }
}

/// The length in front of a frame. One that no frame has is refused before anything else is read.
pub fn length(prefix: [u8; 2]) -> Result<usize, FrameError> {
    match usize::from(u16::from_be_bytes(prefix)) {
        len if len > FRAME_BYTES_MAX => Err(FrameError::TooLong(len)),
        len => Ok(len),
    }
}

/// `text`, cut so that it can be sent.
#[must_use]
pub fn cut(text: &str) -> String {
    let mut end = text.len().min(TEXT_BYTES_MAX);
    while !text.is_char_boundary(end) {
        end -= 1;
    }
    text.get(..end).unwrap_or_default().to_owned()
}

fn keyed(secret: &[u8], label: &[u8]) -> Hmac<Sha256> {
    // HMAC takes keys of any length, so this does not fail. The key of zeros is never used.
    let mut mac = Hmac::<Sha256>::new_from_slice(secret).unwrap_or_else(|_| Hmac::new(&Default::default()));
    mac.update(label);
    mac
}

fn text(text: &str) -> Result<Vec<u8>, FrameError> {
    let len = u8::try_from(text.len()).map_err(|_| FrameError::TextTooLong)?;
    Ok([&[len], text.as_bytes()].concat())
}

fn frame(kind: u8, fill: impl FnOnce(&mut Vec<u8>)) -> Vec<u8> {
    let mut bytes = vec![0, 0, kind];
    bytes.extend_from_slice(MAGIC);
    bytes.push(VERSION);
    fill(&mut bytes);
    // Longest: a question with two full texts, 592 bytes.
    let len = u16::try_from(bytes.len() - 2).unwrap_or(u16::MAX).to_be_bytes();
    bytes.splice(..2, len);
    bytes
}

struct Reader<'a>(&'a [u8]);

impl<'a> Reader<'a> {
    fn new(body: &'a [u8], kind: u8) -> Result<Self, FrameError> {
        let mut reader = Self(body);
        if body.len() > FRAME_BYTES_MAX || reader.array()? != [kind] || reader.array()? != *MAGIC {
            return Err(FrameError::Malformed);
        }
        match reader.array()? {
            [VERSION] => Ok(reader),
            [other] => Err(FrameError::Version(other)),
        }
    }

    fn array<const N: usize>(&mut self) -> Result<[u8; N], FrameError> {
        let (first, rest) = self.0.split_first_chunk::<N>().ok_or(FrameError::Malformed)?;
        self.0 = rest;
        Ok(*first)
    }

    fn text(&mut self) -> Result<String, FrameError> {
        let [len] = self.array()?;
        let (text, rest) = self.0.split_at_checked(usize::from(len)).ok_or(FrameError::Malformed)?;
        self.0 = rest;
        std::str::from_utf8(text).map(str::to_owned).map_err(|_| FrameError::Malformed)
    }

    fn end(&self) -> Result<(), FrameError> {
        if self.0.is_empty() { Ok(()) } else { Err(FrameError::Malformed) }
    }
}
