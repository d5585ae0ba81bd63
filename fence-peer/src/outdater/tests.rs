//! Client and server against each other, and each against a hostile one.

use std::io::{ErrorKind, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use palisade_os::Deadline;
use palisade_testing::Wait;

use super::config::Secret;
use super::frame::{self, FRAME_BYTES_MAX, Greeting, OutdateResult, Request, Response};
use super::*;
use crate::outdate_peer::verdict::{Answer, Definite};

const SECRET: &[u8] = b"0123456789abcdef";
/// A timeout that no test waits for.
const HOUR_MS: u64 = 3_600_000;

/// How often resource `counted` was outdated; one test alone uses it.
static COUNTED: AtomicUsize = AtomicUsize::new(0);

fn work(resource: &str, deadline: Deadline) -> Response {
    let found = match resource {
        "primary" => OutdateResult::Primary,
        "inconsistent" => OutdateResult::Inconsistent,
        "broken" => OutdateResult::Failed,
        "hanging" => loop {
            std::thread::park();
        },
        "timed" => {
            return Response { found: OutdateResult::Failed, text: deadline.left().as_millis().to_string() };
        }
        "counted" => {
            COUNTED.fetch_add(1, Ordering::SeqCst);
            OutdateResult::Outdated
        }
        _ => OutdateResult::Outdated,
    };
    Response { found, text: "x".repeat(600) }
}

fn server() -> SocketAddr {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap();
    let server = Server { node: "bob".into(), secret: Secret(SECRET.to_vec()), work };
    std::thread::spawn(move || server.serve(vec![listener]));
    address
}

fn ask(to: SocketAddr, node: &str, resource: &str, secret: &[u8], ms: u64) -> Answer {
    let deadline = Deadline::after(Duration::from_millis(ms));
    client::ask(to, node, resource, &Secret(secret.to_vec()), deadline)
}

fn undecided(answer: Answer) -> String {
    match answer {
        Answer::Undecided(text) => text,
        other => panic!("{other:?}"),
    }
}

#[test]
fn a_peer_says_what_became_of_its_resource() {
    let to = server();
    for (resource, definite) in
        [("r0", Definite::Outdated), ("primary", Definite::Primary), ("inconsistent", Definite::Inconsistent)]
    {
        assert_eq!(ask(to, "BOB", resource, SECRET, 5000), Answer::Definite(definite));
    }
    assert!(undecided(ask(to, "bob", "broken", SECRET, 5000)).starts_with("xxx"));
}

#[test]
fn the_wrong_node_outdates_nothing() {
    let text = undecided(ask(server(), "charlie", "r0", SECRET, 5000));
    assert!(text.contains("this is node bob"), "{text}");
}

#[test]
fn the_wrong_secret_is_refused_by_the_server() {
    let text = undecided(ask(server(), "bob", "r0", b"another secret..", HOUR_MS));
    assert!(text.contains("connection error"), "the server hangs up: {text}");
}

#[test]
fn a_deadline_reaches_the_work() {
    // The server's own timeout is a minute.
    let left_ms = undecided(ask(server(), "bob", "timed", SECRET, 30_000));
    assert!((1..=30_000).contains(&left_ms.parse::<u32>().unwrap()), "{left_ms}");
    let text = undecided(ask(server(), "bob", "hanging", SECRET, 400));
    assert!(text.contains("timed out"), "{text}");
}

#[test]
fn nobody_there_is_unreachable_and_nobody_listening_is_not() {
    let closed = TcpListener::bind("127.0.0.1:0").unwrap().local_addr().unwrap();
    assert!(undecided(ask(closed, "bob", "r0", SECRET, 500)).contains("no outdater is listening"));
}

/// A server that sends `bytes` to every client and reads nothing.
fn hostile_server(bytes: &'static [u8]) -> SocketAddr {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap();
    std::thread::spawn(move || {
        let (mut stream, _) = listener.accept().unwrap();
        stream.write_all(bytes).unwrap();
        // Keeps the connection until the client has had enough.
        let _ = stream.read_to_end(&mut Vec::new());
    });
    address
}

#[test]
fn a_hanging_or_hostile_server_costs_the_deadline_at_most() {
    for bytes in [&b""[..], b"\x02\0 and then nothing"] {
        let text = undecided(ask(hostile_server(bytes), "bob", "r0", SECRET, 300));
        assert!(text.contains("timed out"), "{bytes:?}: {text}");
    }
    for bytes in [&b"\xff\xff"[..], b"\0\x05hello", b"\0\0"] {
        let text = undecided(ask(hostile_server(bytes), "bob", "r0", SECRET, HOUR_MS));
        assert!(text.contains("no valid response"), "{bytes:?}: {text}");
    }
}

/// A server without the secret, that answers with a frame of its own.
#[test]
fn an_answer_without_the_secret_is_none() {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let to = listener.local_addr().unwrap();
    let thread = std::thread::spawn(move || {
        let (mut stream, _) = listener.accept().unwrap();
        let greeting = Greeting { nonce: [7; 32] };
        stream.write_all(&greeting.encode()).unwrap();
        let question = read_frame(&mut stream).unwrap();
        // It can read the question, which is no secret, but not tag an answer.
        let mut nonce = [0; 32];
        nonce.copy_from_slice(&question[6..38]);
        let question = Request { nonce, left_ms: 0, node: "bob".into(), resource: "r0".into() };
        let answer = Response { found: OutdateResult::Outdated, text: String::new() };
        stream.write_all(&answer.encode(b"guess", &greeting, &question).unwrap()).unwrap();
    });
    assert!(undecided(ask(to, "bob", "r0", SECRET, 2000)).contains("authentication failed"));
    thread.join().unwrap();
}

fn read_frame(stream: &mut TcpStream) -> Option<Vec<u8>> {
    let mut prefix = [0; 2];
    stream.read_exact(&mut prefix).ok()?;
    let mut body = vec![0; frame::length(prefix).ok()?];
    stream.read_exact(&mut body).ok()?;
    Some(body)
}

#[test]
fn a_recorded_question_is_worth_nothing() {
    let to = server();
    let mut first = TcpStream::connect(to).unwrap();
    let greeting = Greeting::decode(&read_frame(&mut first).unwrap()).unwrap();
    let question = Request { nonce: [1; 32], left_ms: 5000, node: "bob".into(), resource: "counted".into() };
    let recorded = question.encode(SECRET, &greeting).unwrap();
    first.write_all(&recorded).unwrap();
    let answer = read_frame(&mut first).unwrap();
    assert_eq!(
        Response::decode(&answer, SECRET, &greeting, &question).unwrap().found,
        OutdateResult::Outdated
    );
    // A second time on the same connection, and on another one.
    let _ = first.write_all(&recorded);
    assert_eq!(read_frame(&mut first), None);
    let mut second = TcpStream::connect(to).unwrap();
    let other = Greeting::decode(&read_frame(&mut second).unwrap()).unwrap();
    assert_ne!(greeting, other);
    second.write_all(&recorded).unwrap();
    assert_eq!(read_frame(&mut second), None);
    assert_eq!(COUNTED.load(Ordering::SeqCst), 1);
    // The client takes no answer to an earlier question either.
    let again = Request { nonce: [2; 32], ..question };
    assert!(Response::decode(&answer, SECRET, &greeting, &again).is_err());
}

#[test]
fn strangers_are_hung_up_on_and_do_not_keep_others_out() {
    let to = server();
    let silent: Vec<TcpStream> = (0..20).map(|_| TcpStream::connect(to).unwrap()).collect();
    // From this address no more are taken, at once.
    let mut late = TcpStream::connect(to).unwrap();
    assert_eq!(read_frame(&mut late), None);
    drop(silent);
    Wait::seconds(60).until("a free slot", || {
        ask(to, "bob", "r0", SECRET, HOUR_MS) == Answer::Definite(Definite::Outdated)
    });
    let mut slow = TcpStream::connect(to).unwrap();
    let _ = read_frame(&mut slow);
    slow.write_all(b"\x04\x00Q").unwrap();
    slow.set_read_timeout(Some(Duration::from_secs(60))).unwrap();
    let read = slow.read(&mut [0]).map_err(|error| error.kind());
    assert!(matches!(read, Ok(0) | Err(ErrorKind::ConnectionReset)), "the server does not hang up: {read:?}");
}

#[test]
fn frames_survive_and_everything_changed_is_refused() {
    let greeting = Greeting { nonce: [3; 32] };
    assert_eq!(Greeting::decode(&greeting.encode()[2..]).unwrap(), greeting);
    let longest = "n".repeat(255);
    let question = Request { nonce: [4; 32], left_ms: 9, node: longest.clone(), resource: longest.clone() };
    let sent = question.encode(SECRET, &greeting).unwrap();
    assert!(sent.len() <= FRAME_BYTES_MAX);
    assert_eq!(Request::decode(&sent[2..], SECRET, &greeting).unwrap(), question);
    for at in 2..sent.len() {
        let mut changed = sent.clone();
        changed[at] ^= 1;
        assert!(Request::decode(&changed[2..], SECRET, &greeting).is_err(), "byte {at}");
        assert!(Request::decode(&sent[2..at], SECRET, &greeting).is_err(), "cut at {at}");
    }
    let answer = Response { found: OutdateResult::Outdated, text: longest.clone() };
    let sent = answer.encode(SECRET, &greeting, &question).unwrap();
    assert_eq!(Response::decode(&sent[2..], SECRET, &greeting, &question).unwrap(), answer);
    for at in 2..sent.len() {
        let mut changed = sent.clone();
        changed[at] ^= 1;
        assert!(Response::decode(&changed[2..], SECRET, &greeting, &question).is_err(), "byte {at}");
    }
    let too_long = Request { node: "n".repeat(256), ..question };
    assert!(too_long.encode(SECRET, &greeting).is_err());
    assert_eq!(frame::cut(&"ä".repeat(200)).len(), 254);
}
