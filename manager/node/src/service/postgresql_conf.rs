//! Finds errors that a running PostgreSQL ignores, and that would keep the next one from starting.

use std::path::Path;
use std::time::Duration;

use palisade_os::child;

use super::requirements::Findings;
use crate::example::catalogue::socket_directory;

/// The files are on a volume, whose I/O may be suspended.
const TIMEOUT: Duration = Duration::from_secs(2);

/// The view reads the file again. A rule that has a type is valid, even if it cannot match.
const HBA_QUERY: &str = "select 'pg_hba.conf, line ' || line_number || ': ' || coalesce(error, 'invalid rule') \
    from pg_hba_file_rules where type is null limit 1";

pub fn error(service: &str, found: &Findings, mount: &Path) -> Option<String> {
    let ((uid, gid), programs) = (found.owner?, found.postgresql.as_ref()?);
    let run = |program: &str, args: &[&str]| {
        let head = [
            &format!("--reuid={uid}"),
            &format!("--regid={gid}"),
            "--init-groups",
            &format!("{programs}/{program}"),
        ];
        child::Command::new("setpriv", [&head, args].concat()).envs([("LC_ALL", "C")]).run(TIMEOUT).ok()
    };
    let log = run("postgres", &["-C", "port", "-D", mount.join("postgresql").to_str()?])?.stderr;
    if log.contains("contains errors") {
        return log.lines().rev().find_map(|line| Some(line.split_once("LOG:  ")?.1.to_owned()));
    }
    let rule =
        run("psql", &["-XAtw", "-h", &socket_directory("postgresql", service), "-c", HBA_QUERY, "postgres"])?;
    rule.stdout.lines().next().map(str::to_owned)
}
