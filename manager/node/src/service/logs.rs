//! Reads the journal and the log files of a service on this node.

use std::fs;
use std::io::{Read, Seek, SeekFrom};
use std::os::unix::fs::OpenOptionsExt;

use anyhow::Result;
use nix::fcntl::OFlag;
use palisade_os::child;
use palisade_pacemaker::cib::Cib;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::in_cluster::Service;
use super::kind::Kind;
use super::{container, requirements};
use crate::tool;

const FILE_BYTES_MAX: u64 = 1 << 20;
const JOURNAL_BYTES_MAX: usize = 32 << 20;

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Query {
    pub name: String,
    pub kind: Kind,
    /// The server's log file, if the CIB names one.
    pub file: Option<String>,
    /// The primitives whose results are wanted from Pacemaker's log.
    pub resources: Vec<String>,
    pub lines: u16,
    /// Not a time, since the clocks may differ.
    pub age_max_s: Option<u64>,
}

#[derive(Default, Serialize, Deserialize)]
pub struct Log {
    /// Each line with its time, in microseconds since 1970.
    pub journal: Vec<(u64, String)>,
    /// A path, and the last lines of that file.
    pub file: Option<(String, Vec<String>)>,
}

impl Query {
    pub fn new(cib: &Cib, service: &Service, lines: u16) -> Result<Self> {
        let file = ["log", "errlogfile", "logfile"].iter().find_map(|name| service.parameter(cib, name));
        Ok(Self {
            name: service.name.clone(),
            kind: service.question(cib)?.kind,
            file: file.map(str::to_owned),
            resources: Vec::new(),
            lines,
            age_max_s: None,
        })
    }
}

/// Reads the log on this node.
pub fn read(query: &Query) -> Result<Log> {
    let (name, mut log, mut path) = (&query.name, Log::default(), query.file.clone());
    let mut add = |filter: &[&str]| journal(query, filter).map(|lines| log.journal.extend(lines));
    match &query.kind {
        Kind::Unit(unit) => add(&[&format!("--unit={unit}.service")])?,
        Kind::Postgresql => add(&[&format!("--identifier=postgresql-{name}")])?,
        Kind::Container(_) => add(&[&format!("CONTAINER_NAME={}", container::name(name))])?,
        Kind::Nfs => add(&["--unit=nfs-server.service", "--unit=nfs-mountd.service"])?,
        Kind::Tgt => add(&["--identifier=tgtd"])?,
        Kind::Guest(_) => {
            let definition = requirements::read_guest(name).unwrap_or_default();
            path = requirements::domain_name(&definition)
                .ok()
                .map(|domain| format!("/var/log/libvirt/qemu/{domain}.log"));
        }
        Kind::Mariadb | Kind::Lio | Kind::Nbd => {}
    }
    if !query.resources.is_empty() {
        let ids = query.resources.join("|").replace('.', "\\.");
        let pattern =
            format!("--grep=Result of (?!probe|monitor.*: (?i:ok|cancelled))\\S+ operation for ({ids}) on");
        add(&["--identifier=pacemaker-controld", &pattern])?;
    }
    // A file on the volume is there only on the active node.
    log.file = path.and_then(|path| tail(&path, query.lines.into()).map(|lines| (path, lines)));
    Ok(log)
}

fn journal(query: &Query, filter: &[&str]) -> Result<Vec<(u64, String)>> {
    let lines = format!("--lines={}", query.lines);
    let options =
        ["--quiet", "--reverse", "--output=json", "--output-fields=MESSAGE,SYSLOG_IDENTIFIER", &lines];
    let command = child::Command::new("journalctl", options.iter().chain(filter));
    let output = command.output_bytes_max(JOURNAL_BYTES_MAX).run(tool::COMMAND_TIMEOUT)?;
    // It fails silently if a pattern matches nothing.
    let text = if output.stderr.is_empty() { output.stdout } else { output.checked("journalctl")? };
    let since = query.age_max_s.map_or(0, |age| palisade_os::clock::unix_seconds().saturating_sub(age));
    Ok(text.lines().rev().filter_map(entry).filter(|(time, _)| time / 1_000_000 >= since).collect())
}

fn entry(line: &str) -> Option<(u64, String)> {
    let fields: Value = serde_json::from_str(line).ok()?;
    let message = match fields.get("MESSAGE")? {
        Value::String(text) => text.clone(),
        Value::Null => "[too long; see journalctl]".to_owned(),
        bytes => String::from_utf8_lossy(&Vec::<u8>::deserialize(bytes).ok()?).into_owned(),
    };
    let text = |name| fields.get(name)?.as_str();
    Some((
        text("__REALTIME_TIMESTAMP")?.parse().ok()?,
        format!("{}: {}", text("SYSLOG_IDENTIFIER").unwrap_or("-"), message.trim()),
    ))
}

fn tail(path: &str, count: usize) -> Option<Vec<String>> {
    // The server's user could put a link or a pipe there.
    let flags = OFlag::O_NOFOLLOW | OFlag::O_NONBLOCK;
    let mut file = fs::File::options().read(true).custom_flags(flags.bits()).open(path).ok()?;
    let length = file.metadata().ok().filter(fs::Metadata::is_file)?.len();
    file.seek(SeekFrom::Start(length.saturating_sub(FILE_BYTES_MAX))).ok()?;
    let mut bytes = Vec::new();
    file.take(FILE_BYTES_MAX).read_to_end(&mut bytes).ok()?;
    let text = String::from_utf8_lossy(&bytes);
    Some(text.lines().skip(text.lines().count().saturating_sub(count)).map(str::to_owned).collect())
}
