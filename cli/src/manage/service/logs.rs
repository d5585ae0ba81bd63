//! `palisade service logs`: the journals and log files of all replicas.

use std::fs;
use std::io::{Read, Seek, SeekFrom};
use std::os::unix::fs::OpenOptionsExt;
use std::time::Duration;

use anyhow::{Result, ensure};
use nix::fcntl::OFlag;
use palisade_os::child;
use palisade_pacemaker::cib::Cib;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::kind::Kind;
use super::{Service, container, local, requirements};
use crate::manage::errors::Errors;
use crate::manage::pacemaker::Pacemaker;
use crate::manage::remote::message::Task;
use crate::manage::remote::node::tool;
use crate::manage::remote::nodes::{CONNECT_TIMEOUT, Node, Nodes};
use crate::output::{local_time, print};

const LINES_AFTER_FAILURE: u16 = 10;
const FILE_BYTES_MAX: u64 = 1 << 20;
const JOURNAL_BYTES_MAX: usize = 32 << 20;

/// Print the log of a service from all its replicas, merged by time
///
/// It includes Pacemaker's results of starts, stops and failed monitors.
#[derive(Debug, clap::Args)]
pub struct Args {
    /// Name of the service
    name: String,
    /// Number of lines from the journals, and from each log file
    #[arg(short = 'n', long, value_name = "COUNT", default_value_t = 50, value_parser = clap::value_parser!(u16).range(1..=5000))]
    lines: u16,
    /// Ask only this replica
    #[arg(long)]
    node: Option<String>,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Query {
    name: String,
    kind: Kind,
    /// The server's log file, if the CIB names one.
    file: Option<String>,
    /// The primitives whose results are wanted from Pacemaker's log.
    resources: Vec<String>,
    lines: u16,
    /// Not a time, since the clocks may differ.
    age_max_s: Option<u64>,
}

#[derive(Default, Serialize, Deserialize)]
pub struct Log {
    /// Each line with its time, in microseconds since 1970.
    journal: Vec<(u64, String)>,
    /// A path, and the last lines of that file.
    file: Option<(String, Vec<String>)>,
}

impl Query {
    fn new(cib: &Cib, service: &Service, lines: u16) -> Result<Self> {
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

pub fn run(args: &Args) -> Result<()> {
    let cib = Pacemaker(&Node::local()?).cib()?;
    let service = Service::find(&cib, &args.name)?;
    let mut nodes = service.replicas.clone();
    nodes.retain(|node| args.node.as_ref().is_none_or(|wanted| wanted == node));
    ensure!(!nodes.is_empty(), "'{}' can run only on {}", args.name, service.replicas.join(" and "));
    let query = Query { resources: service.members.clone(), ..Query::new(&cib, &service, args.lines)? };
    let (text, unanswered) = collect(&nodes, query)?;
    print(&text);
    unanswered.warn();
    Ok(())
}

/// Prints what the service itself has logged during a command that failed. It stays out of the history.
pub fn show_recent(pacemaker: Pacemaker<'_>, service: &Service, elapsed: Duration) {
    let found = pacemaker.cib().and_then(|cib| {
        let query = Query::new(&cib, service, LINES_AFTER_FAILURE)?;
        collect(&service.replicas, Query { age_max_s: Some(elapsed.as_secs() + 3), ..query })
    });
    if let Some((text, _)) = found.ok().filter(|(text, _)| !text.is_empty()) {
        eprint!("The last log lines of '{}':\n{text}", service.name);
    }
}

/// Fails if no node answers.
fn collect(nodes: &[String], query: Query) -> Result<(String, Errors)> {
    let (nodes, mut reasons) = Nodes::unlocked(&nodes.iter().cloned().collect(), CONNECT_TIMEOUT);
    let count = usize::from(query.lines);
    let logs = nodes.survey::<Log>(&Task::Service(local::Task::Logs(query)), &mut reasons);
    ensure!(!logs.is_empty(), reasons);
    let mut entries: Vec<_> = logs
        .iter()
        .flat_map(|(node, log)| log.journal.iter().map(move |(time, text)| (time, node, text)))
        .collect();
    entries.sort_by_key(|(time, ..)| *time);
    let last = entries.iter().skip(entries.len().saturating_sub(count));
    let mut lines: Vec<_> =
        last.map(|(time, node, text)| format!("{} {node} {text}", local_time(*time / 1_000_000))).collect();
    for (node, (path, tail)) in logs.into_iter().filter_map(|(node, log)| Some((node, log.file?))) {
        lines.push(format!("==> {node}:{path} <=="));
        lines.extend(tail);
    }
    // Clients can put escape sequences into a server's log.
    Ok((lines.iter().map(|line| line.trim_end().replace(char::is_control, " ") + "\n").collect(), reasons))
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
