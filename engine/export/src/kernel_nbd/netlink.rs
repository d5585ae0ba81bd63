//! The kernel's NBD client, commanded over generic netlink (`linux/nbd-netlink.h`).

use crate::sys;
use netlink_packet_core::{DefaultMessage, DefaultNla, Emitable, NLA_F_NESTED, NLM_F_ACK, NlasIterator};
use std::fs::File;
use std::io;
use std::os::fd::RawFd;
use std::time::Duration;

const GENL_ID_CTRL: u16 = 16;
const CTRL_CMD_GETFAMILY: u8 = 3;
const CTRL_ATTR_FAMILY_ID: u16 = 1;
const CTRL_ATTR_FAMILY_NAME: u16 = 2;

const CMD_CONNECT: u8 = 1;
const CMD_DISCONNECT: u8 = 2;
const CMD_RECONFIGURE: u8 = 3;

const ATTR_INDEX: u16 = 1;
const ATTR_SIZE_BYTES: u16 = 2;
const ATTR_BLOCK_SIZE_BYTES: u16 = 3;
const ATTR_SERVER_FLAGS: u16 = 5;
const ATTR_SOCKETS: u16 = 7;
const ATTR_DEAD_CONN_TIMEOUT: u16 = 8;
const ATTR_BACKEND_IDENTIFIER: u16 = 10;
const SOCK_ITEM: u16 = 1;
const SOCK_FD: u16 = 1;

/// An open line to the kernel's NBD client.
pub(super) struct NbdControl {
    socket: File,
    family: u16,
}

impl NbdControl {
    /// # Errors
    /// `NotFound` when the kernel has no NBD client (here: the module is not loaded, or this is a
    /// network namespace that it does not serve).
    pub fn open() -> io::Result<Self> {
        let socket = sys::netlink_socket()?;
        let reply =
            exchange(&socket, GENL_ID_CTRL, CTRL_CMD_GETFAMILY, &[text(CTRL_ATTR_FAMILY_NAME, "nbd")])?;
        let family = find(&reply, CTRL_ATTR_FAMILY_ID)
            .and_then(|value| value.first_chunk().copied())
            .map(u16::from_ne_bytes)
            .ok_or(io::ErrorKind::NotFound)?;
        Ok(Self { socket, family })
    }

    /// Binds a free NBD device to a socket; gives its number.
    pub fn connect(&mut self, device: &Connect<'_>) -> io::Result<u32> {
        let attributes = [
            number(ATTR_SIZE_BYTES, device.size),
            number(ATTR_BLOCK_SIZE_BYTES, device.block.into()),
            number(ATTR_SERVER_FLAGS, device.flags.into()),
            number(ATTR_DEAD_CONN_TIMEOUT, device.reconnect_timeout.as_secs()),
            text(ATTR_BACKEND_IDENTIFIER, device.identifier),
            sockets(device.socket)?,
        ];
        let reply = exchange(&self.socket, self.family, CMD_CONNECT, &attributes)?;
        find(&reply, ATTR_INDEX)
            .and_then(|value| value.first_chunk().copied())
            .map(u32::from_ne_bytes)
            .ok_or_else(|| io::Error::other("the kernel did not return a device index"))
    }

    /// Replaces the socket of a device whose server has closed it.
    pub fn reconnect(&mut self, device: u32, identifier: &str, socket: RawFd) -> io::Result<()> {
        let attributes = [index(device), text(ATTR_BACKEND_IDENTIFIER, identifier), sockets(socket)?];
        exchange(&self.socket, self.family, CMD_RECONFIGURE, &attributes).map(drop)
    }

    pub fn disconnect(&mut self, device: u32) -> io::Result<()> {
        exchange(&self.socket, self.family, CMD_DISCONNECT, &[index(device)]).map(drop)
    }

    /// Gives a device another size, and another block size if one is given; the kernel wants to hear the identifier it was connected with.
    pub fn resize(&mut self, device: u32, identifier: &str, size: u64, block: Option<u32>) -> io::Result<()> {
        let mut attributes = vec![index(device), number(ATTR_SIZE_BYTES, size)];
        attributes.extend(block.map(|block| number(ATTR_BLOCK_SIZE_BYTES, block.into())));
        attributes.push(text(ATTR_BACKEND_IDENTIFIER, identifier));
        exchange(&self.socket, self.family, CMD_RECONFIGURE, &attributes).map(drop)
    }
}

/// What the kernel has to know of a device.
pub(super) struct Connect<'a> {
    pub socket: RawFd,
    pub size: u64,
    pub block: u32,
    /// Transmission flags of the NBD protocol.
    pub flags: u16,
    /// Shown in `/sys/block/nbdN/backend` (Linux 5.14).
    pub identifier: &'a str,
    /// How long a new request waits for another socket.
    pub reconnect_timeout: Duration,
}

fn index(device: u32) -> DefaultNla {
    DefaultNla::new(ATTR_INDEX, device.to_ne_bytes().into())
}

fn number(kind: u16, value: u64) -> DefaultNla {
    DefaultNla::new(kind, value.to_ne_bytes().into())
}

fn text(kind: u16, value: &str) -> DefaultNla {
    DefaultNla::new(kind, format!("{value}\0").into())
}

fn sockets(socket: RawFd) -> io::Result<DefaultNla> {
    let nest = |kind, inner| encode(&[inner]).map(|bytes| DefaultNla::new(kind | NLA_F_NESTED, bytes));
    nest(ATTR_SOCKETS, nest(SOCK_ITEM, DefaultNla::new(SOCK_FD, socket.to_ne_bytes().into()))?)
}

fn encode(attributes: &[DefaultNla]) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    attributes.emit(&mut bytes).map_err(io::Error::other)?;
    Ok(bytes)
}

/// The value of the first attribute of that kind.
fn find(attributes: &[u8], wanted: u16) -> Option<&[u8]> {
    Some(NlasIterator::new(attributes).ok()?.find(|found| found.kind_bare() == wanted)?.value())
}

/// Sends one command and waits for its acknowledgement; gives the attributes that came before it.
fn exchange(socket: &File, family: u16, command: u8, attributes: &[DefaultNla]) -> io::Result<Vec<u8>> {
    let header = [command, 1, 0, 0];
    let message = DefaultMessage::new(family, [&header[..], &encode(attributes)?].concat());
    let replies = palisade_os::netlink::request(socket, NLM_F_ACK, message)?;
    let reply = replies.iter().rfind(|reply| reply.message_type() == family);
    Ok(reply.and_then(|reply| reply.payload().get(header.len()..)).unwrap_or_default().to_vec())
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[test]
    fn attributes_are_padded_and_found() {
        let attributes = [DefaultNla::new(3, b"abcde".into()), DefaultNla::new(7 | NLA_F_NESTED, vec![1, 2])];
        let out = encode(&attributes).unwrap();
        assert_eq!(out.len(), 12 + 8);
        assert_eq!(find(&out, 3), Some(b"abcde".as_slice()));
        assert_eq!(find(&out, 7), Some([1, 2].as_slice()));
        assert_eq!(find(&out, 4), None);
        assert_eq!(find(&out[..15], 7), None);
        assert_eq!(find(&[0, 0, 0, 0], 1), None, "a length of nothing is not followed for ever");
    }

    #[test]
    fn a_socket_is_nested_twice() {
        let heads: [u16; 6] = [16, 0x8007, 12, 0x8001, 8, 1];
        let expected = [heads.map(u16::to_ne_bytes).as_flattened(), &9_u32.to_ne_bytes()].concat();
        assert_eq!(encode(&[sockets(9).unwrap()]).unwrap(), expected);
    }

    #[test]
    fn the_kernel_answers() {
        // Every kernel has the controller itself; what it says of an unknown family is "not found".
        let socket = sys::netlink_socket().unwrap();
        let ask =
            |name| exchange(&socket, GENL_ID_CTRL, CTRL_CMD_GETFAMILY, &[text(CTRL_ATTR_FAMILY_NAME, name)]);
        assert_eq!(ask("no-such").unwrap_err().kind(), io::ErrorKind::NotFound);
        let reply = ask("nlctrl").unwrap();
        assert_eq!(find(&reply, CTRL_ATTR_FAMILY_ID), Some(GENL_ID_CTRL.to_ne_bytes().as_slice()));
    }
}
