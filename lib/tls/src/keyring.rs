//! Keys that the kernel keeps in memory: the options `tls-keyring`, `tls-privkey` and `tls-certificate` name them.

#![allow(unsafe_code)]

use std::ffi::CString;
use std::io;

use crate::paths::Fault;

/// `keyctl(2)`: operations and special keyrings.
const KEYCTL_LINK: libc::c_long = 8;
const KEYCTL_SEARCH: libc::c_long = 10;
const KEYCTL_READ: libc::c_long = 11;
const KEY_SPEC_THREAD_KEYRING: libc::c_long = -1;
const KEY_SPEC_SESSION_KEYRING: libc::c_long = -3;
const KEY_SPEC_USER_KEYRING: libc::c_long = -4;

/// Where keys are looked for.
const KEYRINGS: [libc::c_long; 2] = [KEY_SPEC_THREAD_KEYRING, KEY_SPEC_SESSION_KEYRING];

/// No certificate is larger.
const KEY_BYTES_MAX: usize = 64 << 10;

/// The content of a key of type `user`, which is in `keyring` if that is given.
///
/// # Errors
/// It is not there, or cannot be read.
pub fn read(keyring: Option<&str>, name: &str) -> Result<Vec<u8>, Fault> {
    // systemd gives each service a session without the user's keyring. Its keys can only be read through one that the thread
    // has. If this fails, the search says what is missing.
    // SAFETY: no pointers.
    unsafe { libc::syscall(libc::SYS_keyctl, KEYCTL_LINK, KEY_SPEC_USER_KEYRING, KEY_SPEC_THREAD_KEYRING) };
    let mut keyrings = KEYRINGS.to_vec();
    if let Some(keyring) = keyring {
        keyrings = vec![search(&KEYRINGS, "keyring", keyring).map_err(|e| missing("keyring", keyring, &e))?];
    }
    let key = search(&keyrings, "user", name).map_err(|e| missing("user", name, &e))?;
    let mut bytes = vec![0; KEY_BYTES_MAX];
    // SAFETY: the kernel writes at most as many bytes as the buffer has.
    let len = unsafe { libc::syscall(libc::SYS_keyctl, KEYCTL_READ, key, bytes.as_mut_ptr(), bytes.len()) };
    match usize::try_from(len) {
        Ok(len) if len <= bytes.len() => {
            bytes.truncate(len);
            Ok(bytes)
        }
        Ok(len) => Err(Fault(format!("keyring key '{name}' is too large ({len} bytes)"))),
        Err(_) => {
            let error = io::Error::last_os_error();
            Err(Fault(format!("cannot read keyring key '{name}': {error}")))
        }
    }
}

fn missing(kind: &str, name: &str, error: &io::Error) -> Fault {
    let make = match kind {
        "keyring" => format!("create it with 'keyctl newring {name} @u'"),
        _ => format!("add it after each boot with 'keyctl padd user {name} %keyring:RING < FILE.der'"),
    };
    Fault(format!("no key '{name}' of type '{kind}' in root's kernel keyrings ({error}); {make}"))
}

fn search(keyrings: &[libc::c_long], kind: &str, name: &str) -> io::Result<libc::c_long> {
    let (kind, name) = (CString::new(kind)?, CString::new(name)?);
    let mut error = io::Error::from_raw_os_error(libc::ENOKEY);
    for keyring in keyrings {
        // SAFETY: both texts end with a zero and outlive the call.
        let found = unsafe {
            libc::syscall(libc::SYS_keyctl, KEYCTL_SEARCH, *keyring, kind.as_ptr(), name.as_ptr(), 0)
        };
        if found >= 0 {
            return Ok(found);
        }
        error = io::Error::last_os_error();
    }
    Err(error)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Keys are added by hand in one session, and the engine runs in another.
    #[test]
    fn keys_of_the_user_are_read_from_another_session() {
        const KEYCTL_JOIN_SESSION_KEYRING: libc::c_long = 1;
        const KEYCTL_UNLINK: libc::c_long = 9;
        let ring = format!("palisade-test-{}", std::process::id());
        let add = |kind: &CString, name: &str, bytes: &[u8], keyring: libc::c_long| {
            let name = CString::new(name).unwrap();
            let (kind, name, len) = (kind.as_ptr(), name.as_ptr(), bytes.len());
            // SAFETY: the texts end with a zero, and the bytes are valid for their length.
            unsafe { libc::syscall(libc::SYS_add_key, kind, name, bytes.as_ptr(), len, keyring) }
        };
        let made = add(&CString::from(c"keyring"), &ring, &[], KEY_SPEC_USER_KEYRING);
        assert!(made >= 0, "this test needs the kernel's keyrings: add_key: {}", io::Error::last_os_error());
        assert!(add(&CString::from(c"user"), "key", b"secret", made) > 0);
        let name = ring.clone();
        let other = std::thread::spawn(move || {
            // SAFETY: no name is a valid one. Only this thread joins.
            let joined = unsafe {
                libc::syscall(libc::SYS_keyctl, KEYCTL_JOIN_SESSION_KEYRING, std::ptr::null::<u8>())
            };
            assert!(joined > 0);
            (read(Some(&name), "key"), read(Some(&name), "none"), read(Some("none"), "key"))
        });
        let (found, no_key, no_ring) = other.join().unwrap();
        // SAFETY: no pointers.
        unsafe { libc::syscall(libc::SYS_keyctl, KEYCTL_UNLINK, made, KEY_SPEC_USER_KEYRING) };
        assert_eq!(found.unwrap(), b"secret");
        assert!(no_key.unwrap_err().0.contains("no key 'none' of type 'user'"));
        assert!(no_ring.unwrap_err().0.contains("keyctl newring none @u"));
    }
}
