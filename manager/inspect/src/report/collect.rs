//! The files that one node contributes to a report.

use std::collections::BTreeSet;
use std::time::Duration;

use palisade_node::cib::stored_cib;
use palisade_node::cluster::corosync;
use palisade_node::overview::Overview;
use palisade_os::child;
use palisade_os::parallel::parallel_map;
use serde::{Deserialize, Serialize};

use super::redact::Secrets;

const COMMAND_TIMEOUT: Duration = Duration::from_secs(60);
const OUTPUT_BYTES_MAX: usize = 16 << 20;
const LOG_LINES: &str = "--lines=30000";

/// Each file, and the command that prints it.
const COMMANDS: [(&str, &[&str]); 16] = [
    ("version.txt", &["palisade", "--version"]),
    ("explain.txt", &["palisade", "explain"]),
    ("doctor.txt", &["palisade", "doctor", "--no-ssh"]),
    ("drbdsetup-status.txt", &["palisade", "drbdsetup", "status", "--verbose", "--statistics"]),
    ("pools.txt", &["palisade", "volume", "pools"]),
    ("uname.txt", &["uname", "-a"]),
    ("addresses.txt", &["ip", "-statistics", "address"]),
    ("routes.txt", &["ip", "route"]),
    ("sockets.txt", &["ss", "--tcp", "--all", "--numeric", "--info"]),
    ("block-devices.txt", &["lsblk"]),
    ("file-systems.txt", &["df", "--local", "--human-readable"]),
    ("units.txt", &["systemctl", "list-units", "--all", "palisade*", "corosync*", "pacemaker*"]),
    ("jobs.txt", &["systemctl", "list-jobs"]),
    ("crm_mon.txt", &["crm_mon", "-1rfA"]),
    ("corosync-links.txt", &["corosync-cfgtool", "-s"]),
    ("fencing.txt", &["stonith_admin", "--history", "*"]),
];

/// Each log, and what selects it in the journal.
const LOGS: [(&str, &[&str]); 3] = [
    ("palisade.log", &["--unit=palisade*"]),
    ("cluster.log", &["--unit=corosync", "--unit=pacemaker"]),
    ("kernel.log", &["_TRANSPORT=kernel"]),
];

const PLAIN_FILES: [&str; 4] =
    [corosync::FILE, "/etc/os-release", "/etc/palisade/palisade.toml", "/etc/palisade/pools.toml"];

#[derive(Debug, Serialize, Deserialize)]
pub struct Collection {
    pub peers: BTreeSet<String>,
    /// Names and contents.
    pub files: Vec<(String, String)>,
}

pub fn files(hours: u32) -> Collection {
    let since = format!("--since=-{hours}h");
    let journal = ["journalctl", "--no-pager", "--output=short-iso-precise", LOG_LINES, &since];
    let logs = LOGS.map(|(name, selection)| (name, [&journal, selection].concat()));
    let commands = COMMANDS.into_iter().map(|(name, command)| (name, command.to_vec())).chain(logs);
    let mut files = parallel_map(commands.collect(), |(name, command)| (name.to_owned(), output(&command)));
    let mut secrets = Secrets::default();
    for path in PLAIN_FILES {
        let name = path.rsplit('/').next().unwrap_or(path).to_owned();
        files.extend(
            palisade_os::file::read_text(path.as_ref(), 1 << 20).map(|text| (name, secrets.hide_keys(&text))),
        );
    }
    files.extend(secrets.drbd_conf().map(|text| ("drbd.conf".to_owned(), text)));
    files.extend(stored_cib().and_then(|text| secrets.cib(&text)).map(|text| ("cib.xml".to_owned(), text)));
    secrets.learn_notify_toml();
    let files = files.into_iter().map(|(name, text)| (name, secrets.hide(&text))).collect();
    Collection { peers: Overview::of_this_node().peers, files }
}

/// A command that fails or is missing belongs in the report as well.
fn output(command: &[&str]) -> String {
    let [name, args @ ..] = command else { return String::new() };
    let program =
        palisade_os::program::current().ok().filter(|_| *name == "palisade").unwrap_or_else(|| name.into());
    let ran = child::Command::new(program, args).output_bytes_max(OUTPUT_BYTES_MAX).run(COMMAND_TIMEOUT);
    let text = ran
        .map_or_else(|why| format!("{}\n", palisade_os::error::report(&why)), |ran| ran.stdout + &ran.stderr);
    format!("# {}\n{text}", command.join(" "))
}
