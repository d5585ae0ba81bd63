//! Two ends of this crate: who is let in, who is not, and what goes through.

use crate::support::{DAY, NO_KEYS, TestCa, tool};
use bytes::Bytes;
use palisade_tls::identity::Identity;
use palisade_tls::trust::{CertError, Trust};
use palisade_tls::{CertPaths, Failure, Handshake, Keys, Role, Session, Step, now};
use std::fs;
use std::io::{self, Read, Write};
use std::os::unix::net::UnixStream;

type Ended = Result<Session, Failure>;

fn begin(role: Role, peer: &str, paths: &CertPaths) -> Result<Handshake, Failure> {
    Handshake::with(role, peer, &NO_KEYS, paths)
}

/// A socket that gives one byte at a time, and takes few: records are cut everywhere.
struct Slow<'a>(&'a UnixStream);

impl Read for Slow<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let len = buffer.len().min(1);
        self.0.read(&mut buffer[..len])
    }
}

impl Write for Slow<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.write(&bytes[..bytes.len().min(100)])
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Alice opens a connection to bob. Each has the name of the other in its configuration.
fn meet(alice: &CertPaths, bob: &CertPaths) -> (Ended, Ended) {
    let (one, two) = UnixStream::pair().unwrap();
    one.set_nonblocking(true).unwrap();
    two.set_nonblocking(true).unwrap();
    let mut client = begin(Role::Client, "bob", alice).map(Some);
    let mut server = begin(Role::Server, "alice", bob).map(Some);
    let (mut ends, mut sockets) = ((None, None), (Some(one), Some(two)));
    let turn = |side: &mut Result<Option<Handshake>, Failure>, socket: &mut Option<UnixStream>| {
        let result = match side {
            Err(failure) => Err(failure.clone()),
            Ok(handshake) => match handshake.as_mut()?.go_on(Slow(socket.as_ref()?)) {
                Ok(Step::Done) => handshake.take()?.finish(),
                Ok(_) => return None,
                Err(failure) => Err(failure),
            },
        };
        if result.is_err() {
            *socket = None;
        }
        Some(result)
    };
    for _ in 0..100_000 {
        ends.0 = ends.0.or_else(|| turn(&mut client, &mut sockets.0));
        ends.1 = ends.1.or_else(|| turn(&mut server, &mut sockets.1));
        if let (Some(one), Some(two)) = ends {
            let (one, two): (Ended, Ended) = (one, two);
            // The client has its keys before the server has judged its certificate. It hears of that afterwards.
            return match (one, &mut sockets.0) {
                (Ok(mut session), Some(socket)) if two.is_err() => {
                    let mut record = Vec::new();
                    let _ = socket.read_to_end(&mut record);
                    let heard = session.opener.open(&mut record);
                    (heard.and(Err(Failure::passing("it heard nothing".to_owned()))), two)
                }
                (one, _) => (one, two),
            };
        }
    }
    panic!("no end");
}

fn why(ended: Ended) -> String {
    ended.unwrap_err().text
}

#[test]
fn what_is_sent_arrives_whole_in_both_directions() {
    let site = TestCa::new();
    let (alice, bob) = meet(&site.node("a", "alice", 0, 9), &site.node("b", "Bob", 0, 9));
    let (mut alice, mut bob) = (alice.unwrap(), bob.unwrap());
    let sent: Vec<Bytes> = [0, 1, 700, 16_384, 16_385, 100_000, 3]
        .iter()
        .map(|len| Bytes::from(vec![*len as u8; *len]))
        .collect();
    let plain = sent.concat();
    for _ in 0..3 {
        let records = alice.sealer.seal(&sent).unwrap();
        assert_eq!(records.len(), plain.len().div_ceil(16_384), "many chunks share a record");
        let mut line = records.concat();
        let (mut at, mut got) = (0, Vec::new());
        assert_eq!(bob.opener.open(&mut line[..4]).unwrap(), None, "not a whole header");
        assert_eq!(bob.opener.open(&mut line[..900]).unwrap(), None, "not a whole record");
        while let Some(opened) = bob.opener.open(&mut line[at..]).unwrap() {
            got.extend_from_slice(&line[at..][opened.data]);
            at += opened.len;
        }
        assert_eq!((at, got == plain), (line.len(), true));
    }
    let mut line = bob.sealer.seal(&[Bytes::from_static(b"back")]).unwrap().concat();
    line[7] ^= 1;
    let changed = alice.opener.open(&mut line).unwrap_err();
    assert!(changed.text.contains("bob: TLS record failed authentication"), "{changed}");
}

/// Both sides say why, in one sentence.
#[test]
fn who_has_no_good_certificate_is_refused() {
    let site = TestCa::new();
    let bob = site.node("b", "bob", 0, 9);
    let cases = [
        (
            site.node("old", "alice", 30, 9),
            "alice: certificate expired on",
            "certificate has expired according to the peer's clock",
        ),
        (site.node("new", "alice", -5, 9), "is not valid before", "rejected this node's certificate"),
        (site.node("other", "carol", 0, 9), "is valid for carol, not alice", "hostname mismatch"),
    ];
    for (alice, here, there) in cases {
        let (client, server) = meet(&alice, &bob);
        let (client, server) = (why(client), why(server));
        assert!(server.contains("rejected the certificate of alice") && server.contains(here), "{server}");
        assert!(client.contains(there), "{client}");
    }
    let other = TestCa::new();
    let mut stranger = other.node("a", "alice", 0, 9);
    stranger.client.truststore = bob.client.truststore.clone();
    let (client, server) = meet(&stranger, &bob);
    let (client, server) = (why(client), why(server));
    assert!(server.contains("not signed by any CA in") && server.contains("ca.crt"), "{server}");
    assert!(client.contains("this node's certificate: unknown CA"), "{client}");
    // As a server it is refused in the same way.
    let alice = site.node("a", "alice", 0, 9);
    let (client, server) = meet(&alice, &site.node("old", "bob", 30, 9));
    assert!(why(client).contains("rejected the certificate of bob: certificate expired"));
    assert!(why(server).contains("alice rejected this node's certificate: certificate has expired"));
}

/// What `tlshd` takes is taken.
#[test]
fn certificates_as_people_make_them_are_taken() {
    let site = TestCa::new();
    let folder = site.folder.path();
    let bob = site.node("b", "bob", 0, 9);
    let openssl = |line: &str| tool(folder, "openssl", &line.split(' ').collect::<Vec<_>>());
    // An authority and a certificate of version 1, without extensions, as in many instructions.
    openssl("req -x509 -newkey rsa:2048 -nodes -keyout old-ca.key -out old-ca.crt -subj /CN=old -days 9");
    openssl("req -newkey rsa:2048 -nodes -keyout v1.key -out v1.csr -subj /CN=alice");
    openssl("x509 -req -in v1.csr -CA old-ca.crt -CAkey old-ca.key -CAcreateserial -out v1.crt -days 9");
    // Signed by itself, with the mark of an authority, and itself in the trust store.
    openssl(
        "req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -keyout own.key -out own.crt -subj /CN=alice -days 9",
    );
    // For one role only, and the authority in the same file, in front, as Windows saves it.
    fs::write(folder.join("ext"), "subjectAltName=DNS:alice\nextendedKeyUsage=serverAuth\n").unwrap();
    openssl(
        "x509 -req -in v1.csr -CA old-ca.crt -CAkey old-ca.key -CAcreateserial -out one.crt -days 9 -extfile ext",
    );
    let read = |file: &str| fs::read_to_string(folder.join(file)).unwrap();
    let chain =
        format!("\u{feff}Subject: old\n{}{}", read("old-ca.crt"), read("one.crt")).replace('\n', "\r\n");
    fs::write(folder.join("chain.crt"), chain).unwrap();
    fs::write(folder.join("key.crlf"), read("v1.key").replace('\n', "\r\n")).unwrap();
    fs::write(folder.join("all.crt"), ["ca.crt", "old-ca.crt", "own.crt"].map(read).concat()).unwrap();
    let bob = site.paths(
        bob.client.certificate.as_ref().and_then(|p| p.file_name()?.to_str()).unwrap(),
        "b.key",
        "all.crt",
    );
    for (certificate, key) in [("v1.crt", "v1.key"), ("own.crt", "own.key"), ("chain.crt", "key.crlf")] {
        let alice = site.paths(certificate, key, "ca.crt");
        let (client, server) = meet(&alice, &bob);
        assert!(client.is_ok() && server.is_ok(), "{certificate}: {client:?} {server:?}");
        // The other way round as well: bob opens the connection.
        let mut handshake = begin(Role::Client, "alice", &bob).unwrap();
        let mut other = begin(Role::Server, "bob", &alice).unwrap();
        let (one, two) = UnixStream::pair().unwrap();
        one.set_nonblocking(true).unwrap();
        two.set_nonblocking(true).unwrap();
        while [handshake.go_on(&one).unwrap(), other.go_on(&two).unwrap()] != [Step::Done; 2] {}
    }
    // GnuTLS does not take SHA-1 either.
    openssl(
        "x509 -req -sha1 -in v1.csr -CA old-ca.crt -CAkey old-ca.key -CAcreateserial -out sha1.crt -days 9",
    );
    let (_, server) = meet(&site.paths("sha1.crt", "v1.key", "ca.crt"), &bob);
    assert!(why(server).contains("not signed by any CA"), "a signature that can be forged");
    // A certificate that is trusted itself does not sign others, unless it is one of an authority.
    openssl("x509 -req -in v1.csr -CA own.crt -CAkey own.key -CAcreateserial -out foreign.crt -days 9");
    openssl("x509 -req -in v1.csr -CA one.crt -CAkey v1.key -CAcreateserial -out below.crt -days 9");
    let strict = site.paths("b.crt", "b.key", "one.crt");
    let (_, server) = meet(&site.paths("below.crt", "v1.key", "ca.crt"), &strict);
    assert!(why(server).contains("not signed by any CA"), "a node makes itself an authority");
}

#[test]
fn a_revoked_certificate_is_refused() {
    let site = TestCa::new();
    let folder = site.folder.path();
    let openssl = |line: &str| tool(folder, "openssl", &line.split(' ').collect::<Vec<_>>());
    fs::write(site.path("ca.key"), &site.pair.key).unwrap();
    let (alice, mut bob) = (site.node("a", "alice", 0, 9), site.node("b", "bob", 0, 9));
    fs::write(folder.join("index"), "").unwrap();
    fs::write(
        folder.join("ca.conf"),
        "[ca]\ndefault_ca=a\n[a]\ndatabase=index\ndefault_md=sha256\ndefault_crl_days=9\n",
    )
    .unwrap();
    let by = "-config ca.conf -keyfile ca.key -cert ca.crt";
    openssl(&format!("ca {by} -gencrl -out crl"));
    bob.server.crl = Some(site.path("crl"));
    let (_, server) = meet(&alice, &bob);
    assert!(server.is_ok(), "{server:?}");
    openssl(&format!("ca {by} -revoke a.crt"));
    openssl(&format!("ca {by} -gencrl -out crl"));
    let (client, server) = meet(&alice, &bob);
    assert!(why(server).contains("has been revoked by its CA"));
    assert!(why(client).contains("this node's certificate: certificate has been revoked"));
}

/// An authority gets a new certificate for its old key, and both are in the trust store for a while.
#[test]
fn an_authority_that_was_renewed_counts() {
    let site = TestCa::new();
    let folder = site.folder.path();
    let openssl = |line: &str| tool(folder, "openssl", &line.split(' ').collect::<Vec<_>>());
    openssl("req -x509 -newkey rsa:2048 -nodes -keyout our.key -out old.crt -subj /CN=our -days 9");
    openssl("req -x509 -key our.key -out new.crt -subj /CN=our -days 90");
    openssl("req -newkey rsa:2048 -nodes -keyout a.key -out a.csr -subj /CN=alice");
    fs::write(folder.join("ext"), "subjectAltName=DNS:alice\n").unwrap();
    openssl(
        "x509 -req -in a.csr -CA new.crt -CAkey our.key -CAcreateserial -out v3.crt -days 60 -extfile ext",
    );
    openssl("x509 -req -in a.csr -CA new.crt -CAkey our.key -CAcreateserial -out v1.crt -days 60");
    let read = |file: &str| fs::read_to_string(folder.join(file)).unwrap();
    fs::write(folder.join("both.crt"), ["old.crt", "new.crt"].map(read).concat()).unwrap();
    for certificate in ["v3.crt", "v1.crt"] {
        let judge = |store: &str| {
            let paths = site.paths(certificate, "a.key", store);
            let own = Identity::read(&paths.client, &paths.path, &NO_KEYS).unwrap();
            Trust::read(&paths.client).unwrap().judge("alice", &own.chain[0], &[], now() + 30 * DAY)
        };
        assert_eq!(judge("both.crt"), Ok(()), "{certificate}");
        assert!(matches!(judge("old.crt"), Err(CertError::Authority { .. })), "{certificate}");
    }
}

#[test]
fn a_key_of_the_kernel_takes_the_place_of_its_file() {
    let site = TestCa::new();
    let paths = site.node("a", "alice", 0, 9);
    let named = || Some("palisade-test-none".to_owned());
    for (keys, missing) in [
        (Keys { private_key: named(), ..NO_KEYS }, "user"),
        (Keys { certificate: named(), ..NO_KEYS }, "user"),
        (Keys { keyring: named(), certificate: named(), ..NO_KEYS }, "keyring"),
    ] {
        let fault = Identity::read(&paths.client, &paths.path, &keys).unwrap_err().to_string();
        assert!(fault.contains(&format!("no key 'palisade-test-none' of type '{missing}'")), "{fault}");
    }
}

#[test]
fn a_file_of_no_use_is_named_with_what_to_do() {
    let site = TestCa::new();
    let folder = site.folder.path();
    site.node("a", "alice", 0, 9);
    site.node("b", "bob", 0, 9);
    tool(folder, "openssl", &["pkey", "-in", "a.key", "-aes256", "-passout", "pass:x", "-out", "locked.key"]);
    fs::write(folder.join("empty"), "").unwrap();
    for (certificate, key, store, words) in [
        ("a.crt", "b.key", "ca.crt", &["b.key does not match the certificate in", "a.crt"][..]),
        ("a.crt", "locked.key", "ca.crt", &["locked.key is encrypted", "openssl pkey"]),
        ("a.crt", "none", "ca.crt", &["cannot read ", "/none: No such file"]),
        ("a.crt", "a.crt", "ca.crt", &["a.crt contains no PEM private key"]),
        ("a.key", "a.key", "ca.crt", &["a.key contains no PEM certificate"]),
        ("a.crt", "a.key", "empty", &["empty contains no PEM certificate"]),
    ] {
        let failure = begin(Role::Client, "bob", &site.paths(certificate, key, store)).unwrap_err().text;
        assert!(words.iter().all(|word| failure.contains(word)), "{failure}");
    }
    let mut paths = site.paths("a.crt", "a.key", "ca.crt");
    paths.server.private_key = None;
    let failure = begin(Role::Server, "bob", &paths).unwrap_err().text;
    assert!(
        failure.contains("config does not specify the private key") && failure.contains("x509.private_key=")
    );
    paths.client.crl = Some(site.path("a.crt"));
    let failure = begin(Role::Client, "bob", &paths).unwrap_err().text;
    assert!(failure.contains("a.crt contains no PEM certificate revocation list"), "{failure}");
}

/// A peer without `tls yes` begins with a packet of DRBD.
#[test]
fn a_peer_without_tls_is_told_from_one_that_is_gone() {
    let site = TestCa::new();
    let paths = site.node("a", "alice", 0, 9);
    for (first, text) in [
        (&b"\x86\x20\xec\x20\0\0\0\x10\0\xfe"[..], "bob is not using TLS"),
        (b"\x83\x74\x02\x67\0\x0e\0\0", "set 'tls yes' on both nodes"),
        (b"", "connection closed by peer"),
        (b"\x16\x03\x03\xff\xff", "is not using TLS"),
        (b"\x16\x03\x03\0\0", "is not using TLS"),
        (b"\x15\x03\x03\x00\x02\x02\x28", "HandshakeFailure"),
        (b"\x16\x03\x03\x00\x04aaaa", "handshake with bob failed"),
    ] {
        for role in [Role::Client, Role::Server] {
            let (one, mut two) = UnixStream::pair().unwrap();
            two.write_all(first).unwrap();
            two.shutdown(std::net::Shutdown::Write).unwrap();
            let failure = begin(role, "bob", &paths).unwrap().go_on(&one).unwrap_err();
            assert!(failure.text.contains(text), "{failure}");
            assert_eq!(failure.is_passing, first.is_empty());
            if failure.text.contains("is not using TLS") {
                let mut told = [0; 2];
                two.read_exact(&mut told).unwrap();
                let kind = if role == Role::Client { 22 } else { 21 };
                assert_eq!(told, [kind, 3], "the peer can see that this node encrypts");
            }
        }
    }
}

#[test]
fn the_check_finds_what_others_would_refuse() {
    use palisade_tls::check::look_at;
    use std::os::unix::fs::PermissionsExt;
    let site = TestCa::new();
    let look = |paths: &CertPaths, at: i64| {
        let found = look_at(paths, "alice", &NO_KEYS, at).troubles;
        found.into_iter().map(|t| (t.is_error, t.text)).collect::<Vec<_>>()
    };
    let alice = site.node("a", "alice", 0, 200);
    let mode = |mode| fs::set_permissions(site.path("a.key"), fs::Permissions::from_mode(mode)).unwrap();
    mode(0o600);
    assert_eq!(look(&alice, now()), []);
    for (after, is_error, text) in [
        (180, false, "expires on"),
        (201, true, "certificate expired on"),
        (-3, true, "check this node's clock"),
    ] {
        let found = look(&alice, now() + after * DAY);
        assert!(
            matches!(&found[..], [(error, told)] if *error == is_error && told.contains(text)),
            "{found:?}"
        );
    }
    // A certificate that is issued for less than a month is reported only in the last quarter of its life.
    let brief = site.node("brief", "alice", 0, 10);
    fs::set_permissions(site.path("brief.key"), fs::Permissions::from_mode(0o600)).unwrap();
    assert_eq!(look(&brief, now()), []);
    assert_eq!(look(&brief, now() + 7 * DAY), []);
    assert!(matches!(&look(&brief, now() + 8 * DAY)[..], [(false, told)] if told.contains("expires on")));
    mode(0o644);
    assert!(matches!(&look(&alice, now())[..], [(false, told)] if told.contains("a.key has mode 0644")));
    let found = look(&site.node("b", "bob", 0, 200), now());
    assert!(
        found.iter().any(|(error, told)| *error && told.contains("is valid for bob, not alice")),
        "{found:?}"
    );
}
