//! Carries the session of a command or of `fence_palisade` to `palisade volume serve` on another node, in place of ssh.
//!
//! It needs neither a majority nor a store, and the connecting side needs no running manager.

use std::ffi::OsString;
use std::io;
use std::net::SocketAddr;
use std::os::unix::process::CommandExt;
use std::process::Stdio;
use std::time::Duration;

use anyhow::{Context, Result};
use palisade_conf::hostnames_equal;
use tokio::io::{AsyncBufReadExt, AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, BufReader};
use tokio::time::timeout;

use crate::directory::Directory;
use crate::identity::Identity;
use crate::link::{self, HANDSHAKE_TIMEOUT, Links, Request, Stream};

/// The serving side sends an empty line this often while a task runs.
const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(2);
const SILENCE_TIMEOUT: Duration = Duration::from_secs(10);

/// Relays standard input and output to a member. For any other node, and if its manager is unreachable, executes `fallback`.
pub fn connect(name: &str, limit: Duration, fallback: &[OsString]) -> Result<()> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    match runtime.block_on(open(name, limit)) {
        Ok(Some(stream)) => {
            let result = runtime.block_on(relay(stream));
            // A read of standard input cannot be cancelled.
            runtime.shutdown_background();
            return result.ok().context("node stopped responding");
        }
        Ok(None) => {}
        Err(why) => eprintln!("{}{why:#}", palisade_api::FALLBACK_PREFIX),
    }
    runtime.shutdown_background();
    let (program, args) = fallback.split_first().context("no fallback command")?;
    Err(std::process::Command::new(program).args(args).exec())
        .with_context(|| format!("cannot run {}", program.display()))
}

async fn open(name: &str, limit: Duration) -> Result<Option<Stream>> {
    let path = palisade_api::directory();
    let directory = Directory::load(&path);
    let named = directory.nodes().into_iter().filter(|node| hostnames_equal(&node.name, name));
    let Some(node) = named.min_by_key(|node| node.is_removed) else { return Ok(None) };
    let links = Links::new(Identity::load(&path, &palisade_os::hostname())?, directory);
    let mut stream = links.connect(&node, &[], limit).await?;
    link::ask::<()>(&mut stream, &Request::Session, HANDSHAKE_TIMEOUT).await?;
    Ok(Some(stream))
}

async fn relay(stream: Stream) -> io::Result<()> {
    let (mut from, mut to) = tokio::io::split(stream);
    tokio::spawn(async move {
        tokio::io::copy(&mut tokio::io::stdin(), &mut to).await?;
        to.shutdown().await
    });
    let (mut output, mut buffer) = (tokio::io::stdout(), Vec::with_capacity(64 << 10));
    while timeout(SILENCE_TIMEOUT, from.read_buf(&mut buffer)).await?? > 0 {
        output.write_all(&buffer).await?;
        output.flush().await?;
        buffer.clear();
    }
    Ok(())
}

/// Serves one session for as long as `is_allowed`. The child is never killed: it cleans up when its input ends.
pub async fn serve(
    stream: impl AsyncRead + AsyncWrite,
    remote: SocketAddr,
    local: SocketAddr,
    is_allowed: impl Fn() -> bool,
) -> io::Result<()> {
    let mut child = cli(&["volume", "serve"])?
        // A new volume replicates over the addresses of the session.
        .env("SSH_CONNECTION", format!("{} {} {} {}", remote.ip(), remote.port(), local.ip(), local.port()))
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .spawn()?;
    let (mut input, output) = child.stdin.take().zip(child.stdout.take()).ok_or(io::ErrorKind::BrokenPipe)?;
    let (mut from, mut to) = tokio::io::split(stream);
    let tasks = async move {
        let _ = tokio::io::copy(&mut from, &mut input).await;
        drop(input);
        std::future::pending().await
    };
    let answers = async {
        let mut lines = BufReader::new(output).split(b'\n');
        while is_allowed()
            && let Some(mut line) =
                timeout(HEARTBEAT_INTERVAL, lines.next_segment()).await.unwrap_or(Ok(Some(Vec::new())))?
        {
            line.push(b'\n');
            // A child that blocks on its output to a dead node would keep its lock.
            for chunk in line.chunks(16 << 10) {
                timeout(SILENCE_TIMEOUT, async { to.write_all(chunk).await.and(to.flush().await) }).await??;
            }
        }
        to.shutdown().await
    };
    tokio::select! {
        result = answers => result,
        never = tasks => never,
    }
}

/// Prepares a run of `palisade`.
pub fn cli(args: &[&str]) -> io::Result<tokio::process::Command> {
    let mut command =
        tokio::process::Command::new(palisade_os::program::CLI.find().map_err(io::Error::other)?);
    command.args(args).env_remove("NOTIFY_SOCKET").stdin(Stdio::null());
    Ok(command)
}
