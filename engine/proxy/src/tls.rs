//! An encrypted link, by the certificates and the rules of `tls yes`: [`palisade_tls`] makes the handshake and the records.

use crate::link::Link;
use bytes::{Buf, Bytes, BytesMut};
use palisade_tls::{Failure, Handshake, Keys, Opener, Role, Sealer, Step};
use std::io::{self, Read, Write};
use std::time::Duration;
use tokio::io::AsyncWriteExt;
use tokio::net::TcpStream;
use tokio::time::timeout;
use tokio_util::codec::{Decoder, Encoder, FramedRead, FramedWrite};
use tokio_util::io::{SinkWriter, StreamReader};

/// How long a failed handshake waits for the other side to hear why. A socket that is closed with unread bytes takes the
/// alert with it.
const ALERT_LINGER: Duration = Duration::from_millis(500);

/// Encrypts a connection with the proxy on `host`.
///
/// # Errors
/// One side has no certificate that the other one takes.
pub async fn encrypt(mut link: TcpStream, role: Role, host: &str) -> Result<Link, Failure> {
    let mut handshake = Handshake::new(role, host, &Keys::default())?;
    loop {
        let ready = match handshake.go_on(Socket(&link)) {
            Ok(Step::Read) => link.readable().await,
            Ok(Step::Write) => link.writable().await,
            Ok(Step::Done) => break,
            Err(failure) => {
                // The other side sees the end in any case.
                let _ = link.shutdown().await;
                let _ = timeout(ALERT_LINGER, tokio::io::copy(&mut link, &mut tokio::io::sink())).await;
                return Err(failure);
            }
        };
        ready.map_err(|e| Failure::passing(e.to_string()))?;
    }
    let session = handshake.finish()?;
    let (reader, writer) = link.into_split();
    Ok(Link {
        reader: Box::new(StreamReader::new(FramedRead::new(reader, Records(session.opener)))),
        writer: Box::new(SinkWriter::new(FramedWrite::new(writer, Records(session.sealer)))),
    })
}

/// A socket that never waits.
struct Socket<'a>(&'a TcpStream);

impl Read for Socket<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.0.try_read(buffer)
    }
}

impl Write for Socket<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.try_write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// One direction.
struct Records<T>(T);

impl Decoder for Records<Opener> {
    type Item = Bytes;
    type Error = io::Error;

    fn decode(&mut self, bytes: &mut BytesMut) -> io::Result<Option<Bytes>> {
        let Some(opened) = self.0.open(bytes).map_err(io::Error::other)? else { return Ok(None) };
        let mut record = bytes.split_to(opened.len);
        record.truncate(opened.data.end);
        record.advance(opened.data.start);
        Ok(Some(record.freeze()))
    }
}

impl Encoder<&[u8]> for Records<Sealer> {
    type Error = io::Error;

    fn encode(&mut self, data: &[u8], out: &mut BytesMut) -> io::Result<()> {
        for record in self.0.seal(&[Bytes::copy_from_slice(data)]).map_err(io::Error::other)? {
            out.extend_from_slice(&record);
        }
        Ok(())
    }
}
