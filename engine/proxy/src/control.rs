//! The socket of `drbd-proxy-ctl`. Command and answer are a line of JSON each. Anybody may look; only root, and who runs the
//! process, may change anything.

use crate::command::Command;
use crate::proxy::Proxy;
use anyhow::{Context, Result, anyhow};
use palisade_os::error::report;
use std::io::{self, BufRead, BufReader, ErrorKind, IsTerminal, Read, Write};
use std::os::unix::fs::PermissionsExt;
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt};
use tokio::net::UnixListener;
use tokio::sync::Semaphore;
use tokio::time::timeout;

/// Where the process listens.
pub const SOCKET: &str = "/run/palisade-proxy/socket";
const LINE_MAX: u64 = 64 << 10;
const ANSWER_MAX: u64 = 64 << 20;
/// Clients at a time.
const CLIENTS_MAX: usize = 64;
/// The same for those who may only look: they must not keep root out.
const GUESTS_MAX: usize = 32;
/// How long a client may say nothing, or not read its answer.
const IDLE_TIMEOUT: Duration = Duration::from_secs(600);
/// How long the process may take for an answer.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(15);

/// The response on the socket: what a command prints, or why it was not done.
type Answer = Result<String, String>;

/// Listens. A socket that a process has left behind is replaced.
///
/// # Errors
/// Another process serves it, or the folder cannot be written.
pub fn open(path: &Path) -> io::Result<UnixListener> {
    match UnixStream::connect(path) {
        Ok(_) => {
            return Err(io::Error::new(ErrorKind::AddrInUse, "already in use by another palisade-proxy"));
        }
        Err(e) if e.kind() == ErrorKind::ConnectionRefused => std::fs::remove_file(path)?,
        Err(_) => {}
    }
    let listener = UnixListener::bind(path)?;
    std::fs::set_permissions(path, std::fs::Permissions::from_mode(0o666))?;
    Ok(listener)
}

/// Serves clients for ever.
pub async fn serve(listener: UnixListener, proxy: Arc<Proxy>) {
    let permits = [CLIENTS_MAX, GUESTS_MAX].map(|count| Arc::new(Semaphore::new(count)));
    loop {
        let client = match listener.accept().await {
            Ok((client, _)) => client,
            Err(e) => {
                tracing::warn!("cannot accept a connection on the control socket: {e}");
                tokio::time::sleep(Duration::from_secs(1)).await;
                continue;
            }
        };
        let user = client.peer_cred().map(|user| user.uid());
        let is_guest = !user.is_ok_and(|user| user == 0 || user == nix::unistd::geteuid().as_raw());
        let [own, guests] = &permits;
        let Ok(permit) = Arc::clone(if is_guest { guests } else { own }).try_acquire_owned() else {
            continue;
        };
        let proxy = Arc::clone(&proxy);
        tokio::spawn(async move {
            // A client that goes away has its reasons.
            let _ = hear(client, is_guest, &proxy).await;
            drop(permit);
        });
    }
}

async fn hear(client: tokio::net::UnixStream, is_guest: bool, proxy: &Proxy) -> io::Result<()> {
    let (reader, mut writer) = client.into_split();
    let mut reader = tokio::io::BufReader::new(reader);
    loop {
        let mut line = String::new();
        timeout(IDLE_TIMEOUT, (&mut reader).take(LINE_MAX).read_line(&mut line)).await??;
        if line.is_empty() {
            return Ok(());
        }
        let command = serde_json::from_str::<String>(&line)
            .context("cannot parse the command")
            .and_then(|command| Command::parse(&command));
        let is_last = matches!(command, Ok(Command::Shutdown)) && !is_guest;
        let result = match command {
            Ok(command) if is_guest && !command.is_read_only() => {
                Err(anyhow!("permission denied: only root or the user running the proxy can make changes"))
            }
            Ok(command) => proxy.execute(command).await,
            Err(e) => Err(e),
        };
        let answer: Answer = result.map_err(|e| report(&*e).trim_end().to_owned());
        let mut answer = serde_json::to_vec(&answer)?;
        answer.push(b'\n');
        timeout(IDLE_TIMEOUT, writer.write_all(&answer)).await??;
        if is_last {
            // Behind the answer, which would otherwise be lost with the process.
            proxy.end.notify_one();
        }
    }
}

/// Sends commands in their order; the first that fails ends that. With none, reads them from standard input.
///
/// # Errors
/// Why the last one was not done.
pub fn ask(socket: &Path, commands: &[String]) -> Result<()> {
    let client = UnixStream::connect(socket).map_err(|e| match e.kind() {
        ErrorKind::NotFound | ErrorKind::ConnectionRefused => {
            anyhow!(
                "the proxy is not running ({}: {e}); start it with: systemctl start palisade-proxy",
                socket.display()
            )
        }
        _ => anyhow::Error::new(e).context(socket.display().to_string()),
    })?;
    let mut client = BufReader::new(client);
    let mut print = |command: &str| -> Result<()> {
        let text = one(&mut client, command)?;
        // Who does not read the answer does not want it.
        let _ = io::stdout().write_all(text.as_bytes());
        Ok(())
    };
    if !commands.is_empty() {
        return commands.iter().try_for_each(|command| print(command));
    }
    let person = io::stdin().is_terminal();
    let prompt = || {
        if person {
            eprint!("drbd-proxy> ");
        }
    };
    prompt();
    for line in io::stdin().lock().lines() {
        let line = line.context("cannot read standard input")?;
        match line.trim() {
            "" => {}
            "quit" | "exit" => break,
            command => match print(command) {
                Err(e) if person => eprintln!("{}", report(&*e)),
                done => done?,
            },
        }
        prompt();
    }
    Ok(())
}

fn one(client: &mut BufReader<UnixStream>, command: &str) -> Result<String> {
    let lost = || format!("no response to '{command}'");
    let mut request = serde_json::to_vec(command).with_context(lost)?;
    request.push(b'\n');
    client.get_ref().set_read_timeout(Some(RESPONSE_TIMEOUT)).with_context(lost)?;
    client.get_mut().write_all(&request).with_context(lost)?;
    let mut line = String::new();
    client.take(ANSWER_MAX).read_line(&mut line).with_context(lost)?;
    serde_json::from_str::<Answer>(&line).with_context(lost)?.map_err(anyhow::Error::msg)
}
