//! A blocking client of the local socket.

use std::io::{self, Read, Write};
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::time::Duration;

use serde::de::DeserializeOwned;
use ureq::config::Config;
use ureq::http::{Request, Uri};
use ureq::unversioned::resolver::{ResolvedSocketAddrs, Resolver};
use ureq::unversioned::transport::{
    Buffers, ConnectionDetails, Connector, LazyBuffers, NextTimeout, Transport,
};

use crate::call::{Call, USER_HEADER};
use crate::{Code, Error};

/// For a request that waits for other nodes. The manager gives up sooner.
pub const TIMEOUT: Duration = Duration::from_secs(120);

/// Far more than the record of any cluster.
const RESPONSE_BYTES_MAX: u64 = 1 << 30;

/// Makes ureq use a connected unix socket, with the timeouts that it has.
#[derive(Debug)]
struct Connected(UnixStream);

#[derive(Debug)]
struct Connection(UnixStream, LazyBuffers);

/// The host in the URL means nothing.
#[derive(Debug)]
struct NoLookup;

/// Sends one request, and returns its response. `timeout` applies to each read and write.
pub fn send<T: DeserializeOwned>(socket: &Path, call: &Call<T>, timeout: Duration) -> Result<T, Error> {
    let stream = UnixStream::connect(socket).map_err(|error| match error.kind() {
        io::ErrorKind::PermissionDenied => Code::Forbidden.with("only root can use the manager"),
        _ => Code::Unavailable.with("the manager is not running; see 'systemctl status palisade-manager'"),
    })?;
    let (is_success, body) = exchange(stream, call, timeout).map_err(|_| {
        Code::Unconfirmed.with("the manager did not answer; see 'journalctl -u palisade-manager'")
    })?;
    let body = if body.is_empty() { &b"null"[..] } else { &body };
    if is_success { Ok(serde_json::from_slice(body)?) } else { Err(serde_json::from_slice(body)?) }
}

fn exchange<T>(
    stream: UnixStream,
    call: &Call<T>,
    timeout: Duration,
) -> Result<(bool, Vec<u8>), ureq::Error> {
    stream.set_read_timeout(Some(timeout))?;
    stream.set_write_timeout(Some(timeout))?;
    let Call { method, path, user, body, .. } = call;
    let request = Request::builder()
        .method(method.as_str())
        .uri(format!("http://localhost{path}"))
        .header(USER_HEADER, user)
        .body(if body.is_null() { String::new() } else { body.to_string() })?;
    let config = Config::builder().http_status_as_error(false).max_redirects(0).proxy(None).build();
    let mut response = ureq::Agent::with_parts(config, Connected(stream), NoLookup).run(request)?;
    let body = response.body_mut().with_config().limit(RESPONSE_BYTES_MAX).read_to_vec()?;
    Ok((response.status().is_success(), body))
}

impl Resolver for NoLookup {
    fn resolve(&self, _: &Uri, _: &Config, _: NextTimeout) -> Result<ResolvedSocketAddrs, ureq::Error> {
        Ok(self.empty())
    }
}

impl Connector for Connected {
    type Out = Connection;

    fn connect(&self, to: &ConnectionDetails<'_>, _: Option<()>) -> Result<Option<Connection>, ureq::Error> {
        let buffers = LazyBuffers::new(to.config.input_buffer_size(), to.config.output_buffer_size());
        Ok(Some(Connection(self.0.try_clone()?, buffers)))
    }
}

impl Transport for Connection {
    fn buffers(&mut self) -> &mut dyn Buffers {
        &mut self.1
    }

    fn transmit_output(&mut self, amount: usize, _: NextTimeout) -> Result<(), ureq::Error> {
        match self.0.write_all(&self.1.output()[..amount]) {
            // The manager refuses an oversized request without reading it, and its response says so.
            Err(e) if matches!(e.kind(), io::ErrorKind::BrokenPipe | io::ErrorKind::ConnectionReset) => {
                Ok(())
            }
            result => Ok(result?),
        }
    }

    fn await_input(&mut self, _: NextTimeout) -> Result<bool, ureq::Error> {
        let amount = loop {
            match self.0.read(self.1.input_append_buf()) {
                Err(e) if e.kind() == io::ErrorKind::Interrupted => {}
                result => break result?,
            }
        };
        self.1.input_appended(amount);
        Ok(amount > 0)
    }

    /// Keeps it out of the pool.
    fn is_open(&mut self) -> bool {
        false
    }
}

#[cfg(test)]
mod tests {
    use std::io::{BufRead, BufReader};
    use std::os::unix::net::UnixListener;

    use serde_json::{Value, json};

    use super::*;

    /// Sends `body` to a server that reads only the head, sends `response` and disconnects.
    fn answered(body: &Value, response: &str) -> Result<Value, Error> {
        let directory = tempfile::tempdir().unwrap();
        let socket = directory.path().join("api.sock");
        let listener = UnixListener::bind(&socket).unwrap();
        let call = json!({ "method": "POST", "path": "/v1/%2F", "user": "eve", "body": body });
        std::thread::scope(|scope| {
            scope.spawn(|| {
                let (mut stream, _) = listener.accept().unwrap();
                let lines = BufReader::new(&stream).lines().map(Result::unwrap);
                let head = Vec::from_iter(lines.take_while(|line| !line.is_empty()));
                assert_eq!(head[0], "POST /v1/%2F HTTP/1.1");
                assert!(head.contains(&"palisade-user: eve".to_owned()), "{head:?}");
                stream.write_all(response.as_bytes()).unwrap();
            });
            send(&socket, &serde_json::from_value(call).unwrap(), TIMEOUT)
        })
    }

    #[test]
    fn only_a_complete_response_counts() {
        let ask = |response| answered(&Value::Null, response).map_err(|error| error.code);
        assert_eq!(ask("HTTP/1.1 200 OK\r\ncontent-length: 2\r\n\r\n12"), Ok(json!(12)));
        assert_eq!(ask("HTTP/1.1 204 No Content\r\n\r\n"), Ok(Value::Null));
        assert_eq!(ask("HTTP/1.1 200 OK\r\ncontent-length: 2\r\n\r\n1"), Err(Code::Unconfirmed));
        assert_eq!(ask(""), Err(Code::Unconfirmed));
    }

    #[test]
    fn the_refusal_of_an_oversized_request_arrives() {
        let refusal = serde_json::to_string(&Code::TooLarge.with("too large")).unwrap();
        let response =
            format!("HTTP/1.1 413 Too Large\r\ncontent-length: {}\r\n\r\n{refusal}", refusal.len());
        assert_eq!(answered(&json!("x".repeat(2 << 20)), &response).unwrap_err().code, Code::TooLarge);
    }

    #[test]
    fn a_manager_that_hangs_times_out() {
        let directory = tempfile::tempdir().unwrap();
        let socket = directory.path().join("api.sock");
        let _listener = UnixListener::bind(&socket).unwrap();
        let error = send(&socket, &crate::call::known_jobs(), Duration::from_millis(10)).err().unwrap();
        assert_eq!(error.code, Code::Unconfirmed);
    }
}
