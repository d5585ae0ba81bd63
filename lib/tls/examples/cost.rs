//! What encryption costs the processor: `cargo run --release -p palisade-tls --example cost`. It counts processor time, so
//! other programs hardly change the figures.

#![allow(clippy::unwrap_used)]

use bytes::Bytes;
use nix::time::{ClockId, clock_gettime};
use palisade_tls::authority::{Authority, new_authority, new_key, public_key};
use palisade_tls::paths::Files;
use palisade_tls::{CertPaths, Handshake, Keys, Role, Session, Step, now};
use std::os::unix::net::UnixStream;

const BYTES: usize = 1 << 30;

/// Nanoseconds that this thread had a processor.
fn used() -> u64 {
    let time = clock_gettime(ClockId::CLOCK_THREAD_CPUTIME_ID).unwrap();
    time.tv_sec() as u64 * 1_000_000_000 + time.tv_nsec() as u64
}

fn sessions() -> [Session; 2] {
    let folder = tempfile::tempdir().unwrap();
    let at = |file: &str| folder.path().join(file);
    let pair = new_authority("cost", now()).unwrap();
    let key = new_key().unwrap();
    let signer = Authority::open(&pair).unwrap();
    let signed = signer.sign(&["a".to_owned()], &public_key(&key).unwrap(), 1, now()).unwrap();
    for (file, text) in [("ca", &pair.certificate), ("key", &key), ("crt", &signed)] {
        std::fs::write(at(file), text).unwrap();
    }
    let files = Files {
        truststore: Some(at("ca")),
        crl: None,
        certificate: Some(at("crt")),
        private_key: Some(at("key")),
    };
    let paths = CertPaths { path: at("config"), client: files.clone(), server: files };
    let (one, two) = UnixStream::pair().unwrap();
    let mut sides = [Role::Client, Role::Server].map(|role| {
        let handshake = Handshake::with(role, "a", &Keys::default(), &paths).unwrap();
        Some((handshake, if role == Role::Client { &one } else { &two }))
    });
    one.set_nonblocking(true).unwrap();
    two.set_nonblocking(true).unwrap();
    while sides.iter_mut().flatten().any(|(side, socket)| side.go_on(*socket).unwrap() != Step::Done) {}
    sides.map(|side| side.unwrap().0.finish().unwrap())
}

fn main() {
    let [mut from, mut to] = sessions();
    for (what, chunk) in [("1 MiB writes", 1 << 20), ("4 KiB writes, one per record", 4096)] {
        let data = [Bytes::from(vec![7; chunk])];
        let (mut sealing, mut opening) = (0, 0);
        for _ in 0..BYTES / chunk {
            let begun = used();
            let records = from.sealer.seal(&data).unwrap();
            sealing += used() - begun;
            let mut line = records.concat();
            let begun = used();
            let mut at = 0;
            while let Some(opened) = to.opener.open(&mut line[at..]).unwrap() {
                at += opened.len;
            }
            opening += used() - begun;
        }
        let seconds = |ns: u64| ns as f64 / 1e9;
        println!(
            "{what}: 1 GiB takes {:.2} s to encrypt, {:.2} s to decrypt",
            seconds(sealing),
            seconds(opening)
        );
    }
}
