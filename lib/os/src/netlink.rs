//! Sends a netlink request to the kernel, and collects its replies (`netlink(7)`).

use std::io;
use std::os::fd::AsFd;

use netlink_packet_core::{
    DefaultMessage, Emitable, NLM_F_DUMP_INTR, NLM_F_REQUEST, NetlinkMessage, NetlinkMessagePayload,
    NetlinkPayload,
};
use rustix::net::{self, RecvFlags, SendFlags};

/// The kernel sends no larger part of a dump.
const DATAGRAM_BYTES: usize = 32 << 10;

/// Returns the replies before the acknowledgement or the end of the dump. `flags` must ask for one of the two.
///
/// # Errors
/// The kernel's error; [`io::ErrorKind::Interrupted`] if a dump may be incomplete because its list has changed.
pub fn request<M: NetlinkMessagePayload>(
    socket: impl AsFd,
    flags: u16,
    payload: M,
) -> io::Result<Vec<DefaultMessage>> {
    let (mut message, mut bytes) = (NetlinkMessage::<M>::from(payload), Vec::new());
    message.header.flags = flags | NLM_F_REQUEST;
    message.emit(&mut bytes).map_err(io::Error::other)?;
    net::send(&socket, &bytes, SendFlags::empty())?;
    let (mut buffer, mut replies) = (vec![0; DATAGRAM_BYTES], Vec::new());
    loop {
        let (received, _) = net::recv(&socket, &mut buffer[..], RecvFlags::empty())?;
        let mut rest = &buffer[..received];
        while !rest.is_empty() {
            let (header, payload) = NetlinkMessage::deserialize(rest).map_err(io::Error::other)?.into_parts();
            if header.flags & NLM_F_DUMP_INTR != 0 {
                return Err(io::ErrorKind::Interrupted.into());
            }
            let result = |code: i32, replies| match code {
                0 => Ok(replies),
                _ => Err(io::Error::from_raw_os_error(code.saturating_abs())),
            };
            match payload {
                NetlinkPayload::InnerMessage(reply) => replies.push(reply),
                NetlinkPayload::Done(done) => return result(done.code.unwrap_or(0), replies),
                NetlinkPayload::Error(error) => return result(error.code, replies),
                _ => {}
            }
            rest = rest.get((header.length as usize).next_multiple_of(4)..).unwrap_or_default();
        }
    }
}
