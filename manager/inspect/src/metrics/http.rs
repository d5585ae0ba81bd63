//! Serves the metrics. Every user of the node can connect, so connections, request size and time are all bounded.

use std::io;
use std::net::TcpListener;
use std::sync::Arc;
use std::time::Duration;

use palisade_http::{ALLOW, HeaderValue, Limits, Listener, Method, Request, Response, StatusCode};
use palisade_os::error::report;
use palisade_os::metrics::CONTENT_TYPE;

const LIMITS: Limits = Limits {
    connections: 64,
    handlers: 64,
    head_bytes: 16 << 10,
    body_bytes: 0,
    timeout: Duration::from_secs(10),
};

/// The metrics, or why there are none. Several scrapes may share one.
pub type Page = Result<String, Arc<anyhow::Error>>;

/// Answers GET and HEAD of any path with `page`. Returns only if it cannot start.
pub fn serve(listener: TcpListener, page: impl Fn() -> Page + Send + Sync + 'static) -> io::Result<()> {
    palisade_http::serve(Listener::Tcp(listener), LIMITS, move |request| answer(&request, &page))
}

fn answer(request: &Request, page: impl Fn() -> Page) -> Response {
    let (status, body) = match *request.method() {
        Method::GET | Method::HEAD => match page() {
            Ok(text) => (StatusCode::OK, text),
            Err(why) => (StatusCode::INTERNAL_SERVER_ERROR, format!("{}\n", report(&**why))),
        },
        _ => (StatusCode::METHOD_NOT_ALLOWED, String::new()),
    };
    let mut response = palisade_http::response(status, CONTENT_TYPE, body);
    response.headers_mut().insert(ALLOW, HeaderValue::from_static("GET, HEAD"));
    response
}

#[cfg(test)]
mod tests {
    use std::io::Write;
    use std::net::TcpStream;

    use super::*;

    #[test]
    fn clients_that_stall_or_lie_do_not_stop_a_scrape() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let at = listener.local_addr().unwrap();
        // Longer than any test, so that no connection ends by its timeout.
        let limits = Limits { timeout: Duration::from_secs(86_400), ..LIMITS };
        let handler = |request| answer(&request, || Ok("up 1\n".to_owned()));
        std::thread::spawn(move || palisade_http::serve(Listener::Tcp(listener), limits, handler));
        let send = |request: &str| {
            let mut stream = TcpStream::connect(at).unwrap();
            stream.write_all(request.as_bytes()).unwrap();
            stream
        };
        let ask = |request: &str| io::read_to_string(send(request)).unwrap();
        let idle = send("");
        let _stalled: Vec<_> = (0..LIMITS.connections).map(|_| send("GET / HTTP/1.1\r\nHo")).collect();
        assert_eq!(io::read_to_string(idle).unwrap(), "");
        assert!(ask("GET /metrics HTTP/1.1\r\n\r\n").ends_with("\r\n\r\nup 1\n"));
        for (request, status) in [
            ("GET / HTTP/1.1\r\nContent-Length: 99999999999999\r\n\r\n".to_owned(), "200"),
            ("POST / HTTP/1.1\r\nContent-Length: 9\r\n\r\n".to_owned(), "405"),
            ("\0\r\n".to_owned(), "400"),
            (format!("GET /{}", "x".repeat(LIMITS.head_bytes - 5)), "431"),
        ] {
            assert!(ask(&request).starts_with(&format!("HTTP/1.1 {status}")), "{status}");
        }
        assert!(ask("HEAD / HTTP/1.0\r\n\r\n").ends_with("\r\n\r\n"));
    }
}
