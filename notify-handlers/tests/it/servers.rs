//! Small real servers: SMTP with STARTTLS and AUTH, HTTP and HTTPS, and one that never answers.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::sync::mpsc::{Receiver, Sender, channel};
use std::sync::{Arc, OnceLock};

use rustls::pki_types::PrivateKeyDer;
use rustls::{ServerConfig, ServerConnection, StreamOwned};

use crate::node::TEST_TIMEOUT;

/// What a server received.
#[derive(Debug, Clone, Default)]
pub struct Got {
    /// Of a mail: recipients; of a request: header lines.
    pub lines: Vec<String>,
    /// Of a mail: all of it; of a request: its body.
    pub text: String,
    /// The login of a client, as it was sent.
    pub auth: String,
}

pub struct Server {
    pub port: u16,
    got: Receiver<Got>,
}

impl Server {
    pub fn next(&self) -> Got {
        self.got.recv_timeout(TEST_TIMEOUT).expect("nothing arrived")
    }

    pub fn nothing_more(&self) -> bool {
        self.got.try_recv().is_err()
    }
}

fn serve(handle: impl Fn(TcpStream, usize, &Sender<Got>) + Send + Sync + 'static) -> Server {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let port = listener.local_addr().unwrap().port();
    let (sender, got) = channel();
    let handle = Arc::new(handle);
    std::thread::spawn(move || {
        for (number, stream) in listener.incoming().flatten().enumerate() {
            let (sender, handle) = (sender.clone(), handle.clone());
            std::thread::spawn(move || handle(stream, number, &sender));
        }
    });
    Server { port, got }
}

/// Takes connections and never answers.
pub fn hanging() -> Server {
    serve(|mut stream, _, _| _ = stream.read_to_end(&mut Vec::new()))
}

/// Accepts connections, and closes them without an answer once `released` is set.
pub fn hanging_until(released: Arc<OnceLock<()>>) -> Server {
    serve(move |stream, _, _| {
        released.wait();
        drop(stream);
    })
}

/// Takes mail; recipients that open with `bad` are refused for good.
pub fn smtp() -> Server {
    serve(|stream, _, got| _ = smtp_session(stream.try_clone().unwrap(), stream, None, got))
}

/// Takes mail after STARTTLS and AUTH only.
pub fn smtp_starttls(tls: &Tls) -> Server {
    let config = tls.config.clone();
    serve(move |stream, _, got| {
        _ = smtp_session(stream.try_clone().unwrap(), stream, Some(config.clone()), got);
    })
}

fn smtp_session(
    reader: TcpStream,
    mut writer: TcpStream,
    tls: Option<Arc<ServerConfig>>,
    got: &Sender<Got>,
) -> std::io::Result<()> {
    writer.write_all(b"220 test\r\n")?;
    if let Some(config) = tls {
        let mut plain = BufReader::new(reader);
        let mut line = String::new();
        while plain.read_line(&mut line)? > 0 && !line.starts_with("STARTTLS") {
            writer.write_all(b"250-test\r\n250 STARTTLS\r\n")?;
            line.clear();
        }
        writer.write_all(b"220 go\r\n")?;
        let connection = ServerConnection::new(config).map_err(std::io::Error::other)?;
        return smtp_dialogue(BufReader::new(StreamOwned::new(connection, writer)), true, got);
    }
    drop(reader);
    smtp_dialogue(BufReader::new(writer), false, got)
}

fn smtp_dialogue<S: Read + Write>(
    mut stream: BufReader<S>,
    secure: bool,
    got: &Sender<Got>,
) -> std::io::Result<()> {
    let mut mail = Got::default();
    let mut line = String::new();
    loop {
        line.clear();
        if stream.read_line(&mut line)? == 0 {
            return Ok(());
        }
        let word = line.split([' ', '\r']).next().unwrap_or_default().to_ascii_uppercase();
        let answer = match word.as_str() {
            "EHLO" if secure => "250-test\r\n250 AUTH PLAIN LOGIN",
            "AUTH" => {
                mail.auth = line.trim().to_owned();
                "235 fine"
            }
            "MAIL" if secure && mail.auth.is_empty() => "530 log in first",
            "RCPT" if line.contains("<bad") => "550 no such user",
            "RCPT" => {
                mail.lines.push(line.split(['<', '>']).nth(1).unwrap_or_default().to_owned());
                "250 fine"
            }
            "DATA" => {
                stream.get_mut().write_all(b"354 go on\r\n")?;
                loop {
                    line.clear();
                    if stream.read_line(&mut line)? == 0 || line == ".\r\n" {
                        break;
                    }
                    mail.text.push_str(&line);
                }
                let _ = got.send(std::mem::take(&mut mail));
                "250 taken"
            }
            "RSET" => {
                mail.lines.clear();
                "250 fine"
            }
            "QUIT" => "221 bye",
            _ => "250 fine",
        };
        stream.get_mut().write_all(format!("{answer}\r\n").as_bytes())?;
        stream.get_mut().flush()?;
    }
}

/// Answers request number n with the n-th status, the last one for all further.
pub fn http(statuses: &'static [u16]) -> Server {
    serve(move |stream, number, got| _ = http_request(BufReader::new(stream), status(statuses, number), got))
}

/// As [`http`], over TLS.
pub fn https(tls: &Tls, statuses: &'static [u16]) -> Server {
    let config = tls.config.clone();
    serve(move |stream, number, got| {
        let connection = ServerConnection::new(config.clone()).unwrap();
        let stream = BufReader::new(StreamOwned::new(connection, stream));
        _ = http_request(stream, status(statuses, number), got);
    })
}

fn status(statuses: &[u16], number: usize) -> u16 {
    statuses.get(number).or(statuses.last()).copied().unwrap_or(200)
}

fn http_request<S: Read + Write>(
    mut stream: BufReader<S>,
    status: u16,
    got: &Sender<Got>,
) -> std::io::Result<()> {
    let mut request = Got::default();
    let mut length = 0;
    loop {
        let mut line = String::new();
        if stream.read_line(&mut line)? == 0 {
            return Ok(());
        }
        let line = line.trim().to_owned();
        if line.is_empty() {
            break;
        }
        if let Some(value) = line.to_ascii_lowercase().strip_prefix("content-length:") {
            length = value.trim().parse().unwrap();
        }
        request.lines.push(line);
    }
    let mut body = vec![0; length];
    stream.read_exact(&mut body)?;
    request.text = String::from_utf8(body).unwrap();
    // Whoever has the answer may look at once.
    if (200..300).contains(&status) {
        let _ = got.send(request);
    }
    let answer = format!("HTTP/1.1 {status} x\r\ncontent-length: 0\r\nconnection: close\r\n\r\n");
    stream.get_mut().write_all(answer.as_bytes())?;
    stream.get_mut().flush()
}

/// A certificate for `localhost`, which is its own authority.
pub struct Tls {
    pub pem: String,
    config: Arc<ServerConfig>,
}

impl Tls {
    pub fn new() -> Self {
        let made = rcgen::generate_simple_self_signed(["localhost".to_owned()]).unwrap();
        let key = PrivateKeyDer::Pkcs8(made.signing_key.serialize_der().into());
        let provider = palisade_tls::provider();
        let config = ServerConfig::builder_with_provider(provider)
            .with_safe_default_protocol_versions()
            .unwrap()
            .with_no_client_auth()
            .with_single_cert(vec![made.cert.der().clone()], key)
            .unwrap();
        Self { pem: made.cert.pem(), config: Arc::new(config) }
    }
}
