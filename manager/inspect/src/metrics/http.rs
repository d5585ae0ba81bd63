//! A minimal HTTP server for one page. Every user of the node can reach it, so connections, request size and time are all
//! bounded, and clients that stall give way to new ones.

use std::collections::VecDeque;
use std::io::{self, Read, Write};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use palisade_os::error::report;
use palisade_os::metrics::CONTENT_TYPE;

/// With one more, the oldest connection is closed.
const CONNECTIONS_MAX: usize = 64;
const HEAD_BYTES_MAX: usize = 16 << 10;
const HEADERS_MAX: usize = 64;
/// For the whole request, and again for the whole response.
const TIMEOUT: Duration = Duration::from_secs(10);
/// The pause after `accept` has failed, for want of file descriptors or memory.
const ACCEPT_RETRY: Duration = Duration::from_millis(100);

/// The metrics, or why there are none. Several scrapes may share one.
pub type Page = Result<String, Arc<anyhow::Error>>;

/// Answers GET and HEAD of any path with `page`, one request a connection. Never returns.
pub fn serve(listener: &TcpListener, page: impl Fn() -> Page + Sync) {
    let mut open: VecDeque<Weak<TcpStream>> = VecDeque::new();
    let page = &page;
    std::thread::scope(|scope| {
        loop {
            let Ok((stream, _)) = listener.accept() else {
                std::thread::sleep(ACCEPT_RETRY);
                continue;
            };
            open.retain(|stream| stream.strong_count() > 0);
            if open.len() >= CONNECTIONS_MAX
                && let Some(oldest) = open.pop_front().and_then(|stream| stream.upgrade())
            {
                let _ = oldest.shutdown(Shutdown::Both);
            }
            let stream = Arc::new(stream);
            open.push_back(Arc::downgrade(&stream));
            // Without a thread the connection is closed, and the client retries.
            let _ = std::thread::Builder::new().spawn_scoped(scope, move || answer(&stream, page));
        }
    });
}

fn answer(mut stream: &TcpStream, page: impl Fn() -> Page) -> io::Result<()> {
    let method = read_method(stream)?;
    let (status, body) = match method.as_deref() {
        None => ("400 Bad Request", String::new()),
        Some("GET" | "HEAD") => match page() {
            Ok(text) => ("200 OK", text),
            Err(why) => ("500 Internal Server Error", format!("{}\n", report(&**why))),
        },
        Some(_) => ("405 Method Not Allowed", String::new()),
    };
    let response = format!(
        "HTTP/1.1 {status}\r\nContent-Type: {CONTENT_TYPE}\r\nContent-Length: {}\r\n\
         Allow: GET, HEAD\r\nConnection: close\r\n\r\n{}",
        body.len(),
        if method.as_deref() == Some("HEAD") { "" } else { &body }
    );
    let (mut rest, deadline) = (response.as_bytes(), Instant::now() + TIMEOUT);
    while !rest.is_empty() {
        stream.set_write_timeout(Some(left(deadline)?))?;
        rest = &rest[stream.write(rest)?..];
    }
    Ok(())
}

/// Reads the head of a request, and never a body. `None` if it is invalid or too large.
fn read_method(mut stream: &TcpStream) -> io::Result<Option<String>> {
    let deadline = Instant::now() + TIMEOUT;
    let (mut head, mut length) = (vec![0; HEAD_BYTES_MAX], 0);
    while length < head.len() {
        stream.set_read_timeout(Some(left(deadline)?))?;
        match stream.read(&mut head[length..])? {
            0 => return Err(io::ErrorKind::UnexpectedEof.into()),
            count => length += count,
        }
        let mut headers = [httparse::EMPTY_HEADER; HEADERS_MAX];
        let mut request = httparse::Request::new(&mut headers);
        match request.parse(&head[..length]) {
            Ok(httparse::Status::Complete(_)) => return Ok(request.method.map(str::to_owned)),
            Ok(httparse::Status::Partial) => {}
            Err(_) => break,
        }
    }
    Ok(None)
}

fn left(deadline: Instant) -> io::Result<Duration> {
    let left = deadline.saturating_duration_since(Instant::now());
    if left.is_zero() { Err(io::ErrorKind::TimedOut.into()) } else { Ok(left) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn clients_that_stall_or_lie_do_not_stop_a_scrape() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let at = listener.local_addr().unwrap();
        std::thread::spawn(move || serve(&listener, || Ok("up 1\n".to_owned())));
        let send = |request: &str| {
            let mut stream = TcpStream::connect(at).unwrap();
            stream.write_all(request.as_bytes()).unwrap();
            stream
        };
        let ask = |request: &str| io::read_to_string(send(request)).unwrap();
        let idle = send("");
        let began = Instant::now();
        let _stalled: Vec<_> = (0..CONNECTIONS_MAX).map(|_| send("GET / HTTP/1.1\r\nHo")).collect();
        assert_eq!(io::read_to_string(idle).unwrap(), "");
        assert!(ask("GET /metrics HTTP/1.1\r\n\r\n").ends_with("\r\n\r\nup 1\n"));
        assert!(began.elapsed() < TIMEOUT, "the scrape waited for the timeout of others");
        for (request, status) in [
            ("GET / HTTP/1.1\r\nContent-Length: 99999999999999\r\n\r\n".to_owned(), "200"),
            ("POST / HTTP/1.1\r\nContent-Length: 9\r\n\r\n".to_owned(), "405"),
            ("\0\r\n".to_owned(), "400"),
            (format!("GET /{}", "x".repeat(HEAD_BYTES_MAX - 5)), "400"),
        ] {
            assert!(ask(&request).starts_with(&format!("HTTP/1.1 {status}")), "{status}");
        }
        assert!(ask("HEAD / HTTP/1.0\r\n\r\n").ends_with("\r\n\r\n"));
    }
}
