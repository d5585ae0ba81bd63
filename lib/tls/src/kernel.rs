//! The kernel encrypts what a socket sends, where it can (`CONFIG_TLS`): that saves a copy of everything.
//!
//! What comes is opened by [`crate::records`] all the same: a kernel ends a connection when a record holds no data, such as
//! the offer to resume a session.
#![allow(unsafe_code)]

use std::mem::size_of;
use std::os::fd::{AsRawFd, BorrowedFd};

use rustls::ConnectionTrafficSecrets;

// Numbers of `linux/tls.h` and `linux/tcp.h`.
const TCP_ULP: libc::c_int = 31;
const SOL_TLS: libc::c_int = 282;
const TLS_TX: libc::c_int = 1;
const VERSION_13: u16 = 0x0304;
const AES_GCM_128: u16 = 51;
const AES_GCM_256: u16 = 52;
const CHACHA20_POLY1305: u16 = 54;

/// What the kernel is told: the cipher, its keys, and the number of the next record.
fn description(secrets: &ConnectionTrafficSecrets, next: u64) -> Option<Vec<u8>> {
    let (cipher, key, iv) = match secrets {
        ConnectionTrafficSecrets::Aes128Gcm { key, iv } => (AES_GCM_128, key, iv.as_ref()),
        ConnectionTrafficSecrets::Aes256Gcm { key, iv } => (AES_GCM_256, key, iv.as_ref()),
        ConnectionTrafficSecrets::Chacha20Poly1305 { key, iv } => (CHACHA20_POLY1305, key, iv.as_ref()),
        _ => return None,
    };
    // The first bytes of the vector are the salt of AES-GCM, which stands behind the key.
    let (salt, vector) = iv.split_at_checked(if cipher == CHACHA20_POLY1305 { 0 } else { 4 })?;
    let mut out = [VERSION_13.to_ne_bytes(), cipher.to_ne_bytes()].concat();
    for part in [vector, key.as_ref(), salt, &next.to_be_bytes()] {
        out.extend_from_slice(part);
    }
    Some(out)
}

/// Has the kernel encrypt what this socket sends from now on. `false`: it does not, and nothing has changed.
pub(crate) fn encrypts(socket: BorrowedFd<'_>, secrets: &ConnectionTrafficSecrets, next: u64) -> bool {
    let set = |level, name, value: &[u8]| {
        let len = value.len() as libc::socklen_t;
        // SAFETY: the value is valid for `len` bytes, and only read.
        unsafe { libc::setsockopt(socket.as_raw_fd(), level, name, value.as_ptr().cast(), len) == 0 }
    };
    const { assert!(size_of::<libc::c_int>() == 4) };
    let Some(mut description) = description(secrets, next) else { return false };
    // A socket with the layer and without keys is as it was.
    let taken = set(libc::IPPROTO_TCP, TCP_ULP, b"tls\0") && set(SOL_TLS, TLS_TX, &description);
    description.fill(0);
    taken
}

#[cfg(test)]
mod tests {
    use super::*;
    use rustls::crypto::cipher::{AeadKey, Iv};

    #[test]
    fn the_kernel_gets_the_keys_in_its_order() {
        let (key, iv) = (|| AeadKey::from([7; 32]), Iv::new([1, 2, 3, 4, 5, 6, 7, 8, 9, 10, 11, 12]));
        let aes = description(&ConnectionTrafficSecrets::Aes256Gcm { key: key(), iv }, 258).unwrap();
        assert_eq!(aes.len(), 4 + 8 + 32 + 4 + 8);
        assert_eq!(
            (&aes[4..12], &aes[44..]),
            (&[5, 6, 7, 8, 9, 10, 11, 12][..], &[1, 2, 3, 4, 0, 0, 0, 0, 0, 0, 1, 2][..])
        );
        let iv = Iv::new([9; 12]);
        let chacha = description(&ConnectionTrafficSecrets::Chacha20Poly1305 { key: key(), iv }, 0).unwrap();
        assert_eq!((chacha.len(), &chacha[4..16]), (4 + 12 + 32 + 8, &[9; 12][..]));
    }

    #[test]
    fn a_socket_that_cannot_stays_as_it_was() {
        use std::io::{Read, Write};
        use std::os::fd::AsFd;
        let (mut near, mut far) = std::os::unix::net::UnixStream::pair().unwrap();
        let secrets =
            ConnectionTrafficSecrets::Aes256Gcm { key: AeadKey::from([7; 32]), iv: Iv::new([0; 12]) };
        assert!(!encrypts(near.as_fd(), &secrets, 0));
        near.write_all(b"plain").unwrap();
        let mut got = [0; 5];
        far.read_exact(&mut got).unwrap();
        assert_eq!(&got, b"plain");
    }
}
