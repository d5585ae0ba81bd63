//! Serves HTTP with hyper, for programs that have no async runtime of their own. A connection carries one request, and the
//! handler is a blocking function.
//!
//! No client may use unbounded memory, threads or time.
#![forbid(unsafe_code)]

use std::collections::VecDeque;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use http_body_util::{BodyExt, Limited};
use hyper::body::Incoming;
use hyper::header::CONTENT_TYPE;
pub use hyper::header::{ALLOW, HeaderValue};
use hyper::service::service_fn;
pub use hyper::{Method, StatusCode};
use hyper_util::rt::{TokioIo, TokioTimer};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpListener, UnixListener};
use tokio::sync::{Notify, Semaphore};
use tokio::task::{JoinHandle, spawn_blocking};
use tokio::time::{sleep, timeout};

/// The pause after `accept` has failed, for want of file descriptors or memory.
const ACCEPT_RETRY: Duration = Duration::from_millis(100);

/// A request with its body, or with the reason why that could not be read.
pub type Request = hyper::Request<io::Result<Vec<u8>>>;

/// A response with its body.
pub type Response = hyper::Response<String>;

/// Where clients connect. That decides what happens at [`Limits::connections`].
#[derive(Debug)]
pub enum Listener {
    /// Strangers can connect and stall, so the oldest connection is closed for a new one.
    Tcp(std::net::TcpListener),
    /// Only trusted clients can connect, and none may lose its response, so a new one waits.
    Unix(std::os::unix::net::UnixListener),
}

/// The bounds of a server.
#[derive(Debug, Clone, Copy)]
pub struct Limits {
    /// Open connections.
    pub connections: usize,
    /// Calls of the handler at a time, each in a thread.
    pub handlers: usize,
    /// The request line and the headers; at least 8 KiB. A larger head gets status 431.
    pub head_bytes: usize,
    /// With 0, a body is not read, and the handler gets an empty one.
    pub body_bytes: usize,
    /// For the head, the body and the response, each. The handler has none.
    pub timeout: Duration,
}

struct Server<H> {
    limits: Limits,
    handler: H,
    handlers: Arc<Semaphore>,
}

/// A response of this content type.
#[must_use]
pub fn response(status: StatusCode, content_type: &'static str, body: String) -> Response {
    let mut response = Response::new(body);
    *response.status_mut() = status;
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static(content_type));
    response
}

/// Answers requests until the process exits.
///
/// # Errors
/// The server cannot start, for want of file descriptors or memory.
pub fn serve(
    listener: Listener,
    limits: Limits,
    handler: impl Fn(Request) -> Response + Send + Sync + 'static,
) -> io::Result<()> {
    let server = Arc::new(Server { limits, handler, handlers: Arc::new(Semaphore::new(limits.handlers)) });
    tokio::runtime::Builder::new_current_thread().enable_all().build()?.block_on(async {
        match listener {
            Listener::Tcp(listener) => {
                listener.set_nonblocking(true)?;
                let listener = TcpListener::from_std(listener)?;
                server.accept(async || Ok(listener.accept().await?.0), JoinHandle::abort).await
            }
            Listener::Unix(listener) => {
                listener.set_nonblocking(true)?;
                let listener = UnixListener::from_std(listener)?;
                server.accept(async || Ok(listener.accept().await?.0), |_| ()).await
            }
        }
    })
}

impl<H: Fn(Request) -> Response + Send + Sync + 'static> Server<H> {
    /// With one connection too many, passes the oldest to `when_full` and waits for its end.
    async fn accept<S: AsyncRead + AsyncWrite + Unpin + Send + 'static>(
        self: Arc<Self>,
        next: impl AsyncFn() -> io::Result<S>,
        when_full: fn(&JoinHandle<()>),
    ) -> ! {
        let mut open: VecDeque<JoinHandle<()>> = VecDeque::new();
        loop {
            let Ok(stream) = next().await else {
                sleep(ACCEPT_RETRY).await;
                continue;
            };
            open.retain(|task| !task.is_finished());
            if open.len() >= self.limits.connections
                && let Some(oldest) = open.pop_front()
            {
                when_full(&oldest);
                let _ = oldest.await;
            }
            open.push_back(tokio::spawn(Arc::clone(&self).connection(stream)));
        }
    }

    async fn connection(self: Arc<Self>, stream: impl AsyncRead + AsyncWrite + Unpin) {
        let answered = Notify::new();
        let service = service_fn(|request| async {
            let response = Arc::clone(&self).answer(request).await;
            answered.notify_one();
            response
        });
        let connection = hyper::server::conn::http1::Builder::new()
            .timer(TokioTimer::new())
            .header_read_timeout(self.limits.timeout)
            .max_buf_size(self.limits.head_bytes)
            .max_header_size(self.limits.head_bytes)
            .keep_alive(false)
            .half_close(true)
            .title_case_headers(true)
            .serve_connection(TokioIo::new(stream), service);
        // hyper has no timeout for a client that does not read.
        let stalled = async {
            answered.notified().await;
            sleep(self.limits.timeout).await;
        };
        // A client that has gone needs no answer.
        tokio::select! {
            _ = connection => {}
            () = stalled => {}
        }
    }

    async fn answer(self: Arc<Self>, request: hyper::Request<Incoming>) -> io::Result<Response> {
        let (head, body) = request.into_parts();
        let request = Request::from_parts(head, read(body, self.limits).await);
        // The thread holds it, because it continues if its connection is closed.
        let permit = Arc::clone(&self.handlers).acquire_owned().await.map_err(io::Error::other)?;
        let call = move || {
            let _permit = permit;
            (self.handler)(request)
        };
        Ok(spawn_blocking(call).await?)
    }
}

async fn read(body: Incoming, limits: Limits) -> io::Result<Vec<u8>> {
    if limits.body_bytes == 0 {
        return Ok(Vec::new());
    }
    let body = timeout(limits.timeout, Limited::new(body, limits.body_bytes).collect()).await?;
    Ok(body.map_err(io::Error::other)?.to_bytes().into())
}

#[cfg(test)]
mod tests {
    use std::io::Write;
    use std::net::{Shutdown, SocketAddr, TcpStream};
    use std::os::unix::net::UnixStream;

    use super::*;

    /// No test lasts as long as this timeout.
    const LIMITS: Limits = Limits {
        connections: 2,
        handlers: 1,
        head_bytes: 8 << 10,
        body_bytes: 4,
        timeout: Duration::from_secs(86_400),
    };

    fn echo(request: Request) -> Response {
        let body =
            request.into_body().map_or_else(|why| why.to_string(), |body| String::from_utf8(body).unwrap());
        response(StatusCode::OK, "text/plain", body)
    }

    fn start(limits: Limits, handler: fn(Request) -> Response) -> SocketAddr {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let at = listener.local_addr().unwrap();
        std::thread::spawn(move || serve(Listener::Tcp(listener), limits, handler));
        at
    }

    fn send(at: SocketAddr, request: &str) -> TcpStream {
        let mut stream = TcpStream::connect(at).unwrap();
        stream.write_all(request.as_bytes()).unwrap();
        stream
    }

    #[test]
    fn a_response_has_its_length_and_a_body_is_bounded() {
        let at = start(LIMITS, echo);
        let post = |body: &str| {
            let stream =
                send(at, &format!("POST / HTTP/1.1\r\nContent-Length: {}\r\n\r\n{body}", body.len()));
            stream.shutdown(Shutdown::Write).unwrap();
            io::read_to_string(stream).unwrap()
        };
        let answer = post("abc\n");
        assert!(answer.starts_with("HTTP/1.1 200 OK\r\n") && answer.contains("Content-Length: 4\r\n"));
        assert!(answer.ends_with("\r\n\r\nabc\n"), "{answer}");
        assert!(post("abcde").ends_with("length limit exceeded"));
    }

    #[test]
    fn a_client_that_does_not_send_or_read_is_disconnected() {
        let limits = Limits { timeout: Duration::from_millis(50), ..LIMITS };
        let at = start(limits, echo);
        for request in ["", "GET / HTTP/1.1\r\nHo", "POST / HTTP/1.1\r\nContent-Length: 4\r\n\r\na"] {
            io::read_to_string(send(at, request)).unwrap();
        }
        // The second client is served only when the first one has been disconnected.
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("socket");
        let listener = Listener::Unix(std::os::unix::net::UnixListener::bind(&path).unwrap());
        let large = |_| response(StatusCode::OK, "text/plain", "x".repeat(16 << 20));
        std::thread::spawn(move || serve(listener, Limits { connections: 1, ..limits }, large));
        let mut first = UnixStream::connect(&path).unwrap();
        // On a busy machine it may have been disconnected already.
        let _ = first.write_all(b"GET / HTTP/1.1\r\n\r\n");
        io::read_to_string(UnixStream::connect(&path).unwrap()).unwrap();
        assert!(io::read_to_string(first).unwrap_or_default().len() < 16 << 20);
    }

    #[test]
    fn no_client_of_a_unix_socket_loses_its_response() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("socket");
        let listener = Listener::Unix(std::os::unix::net::UnixListener::bind(&path).unwrap());
        std::thread::spawn(move || serve(listener, LIMITS, echo));
        let clients =
            Vec::from_iter((0..3 * LIMITS.connections).map(|_| UnixStream::connect(&path).unwrap()));
        for mut client in clients {
            client.write_all(b"POST / HTTP/1.1\r\nContent-Length: 2\r\n\r\nok").unwrap();
            assert!(io::read_to_string(client).unwrap().ends_with("\r\n\r\nok"));
        }
    }
}
