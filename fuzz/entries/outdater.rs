//! What is fuzzed of the outdater's frames: any bytes may be refused, none may panic, nothing is accepted that was
//! not made with the secret, and what was is read back. Used by the libFuzzer target and by an ordinary test.

#[path = "../../fence-peer/src/outdater/frame.rs"]
#[allow(dead_code)]
mod frame;

use frame::{Greeting, Nonce, OutdateResult, Request, Response, cut, length};

const SECRET: &[u8] = b"0123456789abcdef";

/// The bytes as every frame, then as the texts of frames that are made from them.
pub fn outdater_frame(input: &[u8]) {
    let greeting = Greeting { nonce: [1; 32] };
    let body = match input.split_first_chunk() {
        Some((prefix, rest)) => match length(*prefix) {
            Ok(len) => rest.get(..len).unwrap_or(rest),
            Err(_) => rest,
        },
        None => input,
    };
    if let Ok(greeting) = Greeting::decode(body) {
        assert_eq!(greeting.encode().get(2..), Some(body));
    }
    let text = cut(&String::from_utf8_lossy(input));
    let mut nonce = Nonce::default();
    nonce.iter_mut().zip(input).for_each(|(to, from)| *to = *from);
    let question = Request { nonce, left_ms: input.len() as u32, node: text.clone(), resource: text.clone() };
    assert!(Request::decode(body, SECRET, &greeting).is_err(), "accepted without the secret");
    assert!(Response::decode(body, SECRET, &greeting, &question).is_err(), "accepted without the secret");

    let sent = question.encode(SECRET, &greeting).expect("a cut text fits");
    assert_eq!(Request::decode(&sent[2..], SECRET, &greeting).as_ref(), Ok(&question));
    assert!(Request::decode(&sent[2..], b"another secret..", &greeting).is_err());
    let answer = Response { found: OutdateResult::Outdated, text };
    let sent = answer.encode(SECRET, &greeting, &question).expect("a cut text fits");
    assert_eq!(Response::decode(&sent[2..], SECRET, &greeting, &question), Ok(answer));
}
