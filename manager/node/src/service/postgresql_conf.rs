//! Asks PostgreSQL about its configuration: the paths that it names, and errors that a running server ignores, but that would
//! keep the next one from starting.

use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Result, bail};
use palisade_os::Deadline;
use palisade_os::child::Output;

use super::owner;
use crate::example::catalogue::socket_directory;

/// The files are on a volume, whose I/O may be suspended.
const TIMEOUT: Duration = Duration::from_secs(2);

/// The view reads the file again. A rule that has a type is valid, even if it cannot match.
const HBA_QUERY: &str = "select 'pg_hba.conf, line ' || line_number || ': ' || coalesce(error, 'invalid rule') \
    from pg_hba_file_rules where type is null limit 1";

/// The settings that name state. The other paths are those of programs, messages and sockets.
const PATHS: [&str; 3] = ["data_directory", "hba_file", "ident_file"];
const TLS_PATHS: [&str; 6] =
    ["ssl_ca_file", "ssl_cert_file", "ssl_crl_dir", "ssl_crl_file", "ssl_dh_params_file", "ssl_key_file"];

/// The present values, those of the next start, and the files that they come from.
const SETTINGS_QUERY: &str = "select name, setting from pg_settings \
    union select name, file.setting from pg_file_settings file join pg_settings using (name) \
        where (applied or error is not null) and source <> 'command line' \
    union select 'include', sourcefile from pg_file_settings order by 1";

/// The server of a data directory.
pub struct Server<'a> {
    /// The directory of its programs.
    pub programs: &'a str,
    pub data: &'a Path,
}

impl Server<'_> {
    fn run(&self, program: &str, args: &[&str], timeout: Duration) -> Result<Output> {
        Ok(owner::command("postgres", &format!("{}/{program}", self.programs), args)?.run(timeout)?)
    }

    fn show(&self, setting: &str, timeout: Duration) -> Result<Output> {
        self.run("postgres", &["-C", setting, "-D", &self.data.to_string_lossy()], timeout)
    }

    /// Needs a running server that lets the user postgres log in locally.
    fn query(&self, service: &str, sql: &str, timeout: Duration) -> Option<String> {
        let args = ["-XAtw", "-h", &socket_directory("postgresql", service), "-c", sql, "postgres"];
        self.run("psql", &args, timeout).ok().filter(Output::success).map(|output| output.stdout)
    }

    pub fn error(&self, service: &str) -> Option<String> {
        let log = self.show("port", TIMEOUT).ok()?.stderr;
        if log.contains("contains errors") {
            return log.lines().rev().find_map(|line| Some(line.split_once("LOG:  ")?.1.to_owned()));
        }
        self.query(service, HBA_QUERY, TIMEOUT)?.lines().next().map(str::to_owned)
    }

    /// The settings that name state, with their values. Only the running server of a `service` also lists the included files.
    pub fn paths(&self, service: Option<&str>, deadline: Deadline) -> Result<Vec<(String, PathBuf)>> {
        let listing = match service.and_then(|name| self.query(name, SETTINGS_QUERY, deadline.left())) {
            Some(listing) => listing,
            None => self.read_settings(deadline)?,
        };
        Ok(paths_in(&listing))
    }

    /// In the format of [`SETTINGS_QUERY`].
    fn read_settings(&self, deadline: Deadline) -> Result<String> {
        let tls = self.show("ssl", deadline.left())?;
        if !tls.success() {
            bail!("PostgreSQL cannot read its configuration: {}", tls.stderr_line());
        }
        let mut listing = format!("ssl|{}", tls.stdout);
        for name in PATHS.iter().chain(TLS_PATHS.iter().filter(|_| tls.stdout.trim() == "on")) {
            // An older release lacks some, and prints nothing.
            listing += &format!("{name}|{}\n", self.show(name, deadline.left())?.stdout.trim_end());
        }
        Ok(listing)
    }
}

fn paths_in(listing: &str) -> Vec<(String, PathBuf)> {
    let rows = || listing.lines().filter_map(|line| line.split_once('|'));
    let has_tls = rows().any(|row| matches!(row, ("ssl", "on" | "true" | "yes" | "1")));
    let is_state =
        |name: &str| name == "include" || PATHS.contains(&name) || (has_tls && TLS_PATHS.contains(&name));
    let paths = rows().filter(|(name, value)| is_state(name) && !value.is_empty());
    paths.map(|(name, value)| (name.to_owned(), value.into())).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn certificates_count_only_with_tls_and_messages_never() {
        let names = |tls: &str| {
            let rows = "hba_file|/a\ninclude|/b\nlog_directory|/c\nssl_ca_file|\nssl_key_file|/d";
            Vec::from_iter(paths_in(&format!("{rows}\nssl|{tls}")).into_iter().map(|(name, _)| name))
        };
        assert_eq!(names("off"), ["hba_file", "include"]);
        assert_eq!(names("on"), ["hba_file", "include", "ssl_key_file"]);
    }
}
