//! The options of a MariaDB service. They are in one file on its volume, so that every node runs the same server.
//!
//! MariaDB's own programs resolve includes, groups, abbreviations and defaults.

use std::os::unix::fs::fchown;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};
use palisade_os::{Deadline, file};

use super::owner;
use crate::tool;

const USER: &str = "mysql";
const BYTES_MAX: u64 = 1 << 20;

/// To list its settings, the server would open tables in the data directory, which a running server has locked.
const NO_DATA: &str = "/nonexistent/palisade";

/// These name programs, messages, temporary files or a directory for imports, or are no paths. All other paths are state.
const STATELESS: &str = "\
    basedir character-sets-dir cracklib-password-check-dictionary datadir general-log-file init-connect init-slave \
    innodb-temp-data-file-path innodb-tmpdir language lc-messages-dir log-error log-isam log-slow-query-file pid-file \
    plugin-dir plugin-load plugin-load-add secure-file-priv server-audit-file-path slave-load-tmpdir slow-query-log-file \
    socket sql-error-log-filename tmpdir wsrep-provider";

/// The resource agent sets these.
const OF_AGENT: [&str; 5] = ["bind-address", "datadir", "log-error", "pid-file", "socket"];

/// What the server creates by itself, and so can be anywhere for a new database.
const LOGS: [&str; 7] = [
    "log-bin",
    "log-bin-index",
    "log-ddl-recovery",
    "log-tc",
    "master-info-file",
    "relay-log",
    "relay-log-index",
];
const DIRECTORIES: [&str; 4] =
    ["aria-log-dir-path", "innodb-data-home-dir", "innodb-log-group-home-dir", "innodb-undo-directory"];

/// Names with their values, in the order in which they apply.
#[derive(Debug, Default)]
pub struct Options(Vec<(String, Option<String>)>);

/// The option file of the service whose volume is mounted at `root`.
pub fn option_file(root: &Path) -> PathBuf {
    root.join("my.cnf")
}

/// Copies the options of a running service to its volume. `former` is the only file that it reads, if there is one.
pub fn adopt(root: &Path, former: Option<&Path>) -> Result<()> {
    let (path, options) = (option_file(root), Options::configured(former)?);
    ensure!(
        !file::exists(&path) || file::read_text(&path, BYTES_MAX) == Some(options.text()),
        "{} already exists with different contents; move it away",
        path.display()
    );
    options.store(root)
}

/// The files and directories that an option file includes. No program of MariaDB lists them.
pub fn includes(path: &Path) -> Vec<(String, PathBuf)> {
    let text = file::read_text(path, BYTES_MAX).unwrap_or_default();
    let directives = text.lines().filter_map(|line| line.trim().split_once(char::is_whitespace));
    let includes = directives.filter(|(word, _)| word.starts_with("!include"));
    includes.map(|(word, path)| (word.to_owned(), path.trim().into())).collect()
}

fn defaults_file(path: Option<&Path>) -> Option<String> {
    path.map(|path| format!("--defaults-file={}", path.display()))
}

/// The spelling of the server's list of settings.
fn canonical(name: &str) -> String {
    let name = name.replace('_', "-");
    name.strip_prefix("loose-").unwrap_or(&name).to_owned()
}

impl Options {
    /// What the server would read from this file, or else from the usual ones of this node.
    pub fn configured(path: Option<&Path>) -> Result<Self> {
        let args = defaults_file(path).into_iter().chain(["--mysqld".to_owned()]);
        let output = owner::command(USER, "my_print_defaults", args)?.run(tool::COMMAND_TIMEOUT)?;
        Ok(Self::of_arguments(&output.checked("my_print_defaults")?))
    }

    /// All settings of a server with this option file and these arguments.
    pub fn effective(path: Option<&Path>, arguments: Vec<String>, deadline: Deadline) -> Result<Self> {
        let listing = [format!("--datadir={NO_DATA}"), "--help".to_owned(), "--verbose".to_owned()];
        let args = defaults_file(path).into_iter().chain(arguments).chain(listing);
        let output = owner::command(USER, "mariadbd", args)?.run(deadline.left())?;
        // It also fails for the options of a plugin that only the data directory names, but lists the others.
        Self::of_listing(&output.stdout)
            .with_context(|| format!("mariadbd cannot list its settings: {}", output.reason()))
    }

    fn of_arguments(printed: &str) -> Self {
        let printed = format!("\n{}", printed.strip_suffix('\n').unwrap_or(printed));
        let option = |argument: &str| match argument.split_once('=') {
            Some((name, value)) => (name.to_owned(), Some(value.to_owned())),
            None => (argument.to_owned(), None),
        };
        // A value may have several lines.
        let all = printed.split("\n--").skip(1).map(option);
        Self(all.filter(|(name, _)| !OF_AGENT.contains(&&*canonical(name))).collect())
    }

    fn of_listing(printed: &str) -> Option<Self> {
        let rows = printed.split_once("\n-----")?.1.lines().skip(1).filter_map(|line| line.split_once(' '));
        let value = |text: &str| Some(text.trim().to_owned()).filter(|text| text != "(No default value)");
        Some(Self(rows.map(|(name, text)| (name.to_owned(), value(text))).collect()))
    }

    fn get(&self, wanted: &str) -> Option<&str> {
        self.0.iter().rfind(|(name, _)| canonical(name) == wanted)?.1.as_deref()
    }

    /// The settings that name state which may be outside the data directory.
    pub fn paths(&self) -> Vec<(String, PathBuf)> {
        let mut paths = Vec::new();
        for (name, value) in &self.0 {
            if STATELESS.split_whitespace().any(|stateless| stateless == name) {
                continue;
            }
            // InnoDB has a list of files, each with its size.
            let parts = value.iter().flat_map(|value| value.split(';'));
            let may_leave =
                |part: &&str| part.starts_with(['/', '~']) || part.contains("../") || *part == "..";
            let own = parts.filter(may_leave).filter(|part| !part.starts_with(NO_DATA));
            paths.extend(own.map(|part| (name.replace('-', "_"), part.into())));
        }
        paths
    }

    /// Whether the last commits are only in this node's memory. With a binary log, InnoDB relies on it to recover them.
    pub fn leaves_commits_unsynced(&self) -> bool {
        self.get("log-bin").is_some_and(|name| !name.is_empty())
            && self.get("sync-binlog") != Some("1")
            && self.get("innodb-flush-log-at-trx-commit") == Some("1")
    }

    /// Syncs the binary log with each commit, unless the options say otherwise.
    pub fn sync_by_default(&mut self) {
        if self.get("sync-binlog").is_none() {
            self.0.push(("sync_binlog".to_owned(), Some("1".to_owned())));
        }
    }

    /// Puts the logs and the files of a new database into its data directory. Returns the options that this has changed.
    pub fn relocate(&mut self) -> Vec<String> {
        let mut changed = Vec::new();
        for (name, value) in &mut self.0 {
            let Some(path) = value.as_deref().filter(|value| value.contains('/')) else { continue };
            let new = match &*canonical(name) {
                log if LOGS.contains(&log) => {
                    path.trim_end_matches('/').rsplit('/').next().unwrap_or(log).to_owned()
                }
                directory if DIRECTORIES.contains(&directory) => ".".to_owned(),
                _ => continue,
            };
            changed.push(name.clone());
            *value = Some(new);
        }
        changed
    }

    fn text(&self) -> String {
        let line = |(name, value): &(String, Option<String>)| match value {
            Some(value) => {
                let escaped = value.replace('\\', r"\\").replace('"', "\\\"").replace('\n', r"\n");
                format!("{name} = \"{escaped}\"\n")
            }
            None => format!("{name}\n"),
        };
        let lines: String = self.0.iter().map(line).collect();
        format!(
            "# The only options of this service. To apply a change, run 'palisade service restart'.\n[mysqld]\n{lines}"
        )
    }

    /// Writes the [`option_file`]. It may have passwords, and the server must not be able to change it.
    pub fn store(&self, root: &Path) -> Result<()> {
        let (path, (_, group)) = (option_file(root), owner::ids(USER)?);
        file::replace_with(&path, self.text().as_bytes(), 0o640, |new| {
            fchown(new, None, Some(group)).and_then(|()| new.sync_all())
        })?;
        Ok(file::sync_parent(&path)?)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn listing(rows: &str) -> Options {
        Options::of_listing(&format!("  --log-bin[=name]  See /usr/share\n\nVariables\n------ ---\n{rows}"))
            .unwrap()
    }

    #[test]
    fn every_path_is_state_unless_it_is_known_not_to_be() {
        let options = listing(
            "aria-log-dir-path   /nonexistent/palisade/\nbasedir /usr/\ninit-file (No default value)\n\
             innodb-data-file-path ibdata1:12M;/fast/ibdata2:1G\nlog-bin   /var/log/mysql/bin\nlog-tc tc.log\n\
             of-a-new-plugin ../../state\nslow-query-log-file /var/log/slow.log\ntmpdir /tmp\n",
        );
        let expected = [
            ("innodb_data_file_path", "/fast/ibdata2:1G"),
            ("log_bin", "/var/log/mysql/bin"),
            ("of_a_new_plugin", "../../state"),
        ];
        assert_eq!(options.paths(), expected.map(|(name, path)| (name.to_owned(), path.into())));
        assert!(Options::of_listing("Could not open required defaults file").is_none());
    }

    #[test]
    fn a_binary_log_must_be_synced_if_innodb_is() {
        let is_unsynced = |(log, sync, flush)| {
            listing(&format!("log-bin {log}\nsync-binlog {sync}\ninnodb-flush-log-at-trx-commit {flush}"))
                .leaves_commits_unsynced()
        };
        let cases =
            [("bin", 0, 1), ("bin", 9, 1), ("bin", 1, 1), ("bin", 0, 2), ("(No default value)", 0, 1)];
        assert_eq!(cases.map(is_unsynced), [true, true, false, false, false]);
    }

    #[test]
    fn a_new_database_gets_the_nodes_options_with_its_files_in_the_data_directory() {
        let mut options = Options::of_arguments(
            "--socket=/run/s\n--log_bin=/var/log/mysql/bin.log\n--loose-innodb_undo_directory=/fast/\n--skip-name-resolve\n\
             --init_connect=set @a=\"#\\\";\nset @b=1\n--ssl-cert=/etc/cert\n",
        );
        assert_eq!(options.relocate(), ["log_bin", "loose-innodb_undo_directory"]);
        options.sync_by_default();
        let expected = r##"[mysqld]
log_bin = "bin.log"
loose-innodb_undo_directory = "."
skip-name-resolve
init_connect = "set @a=\"#\\\";\nset @b=1"
ssl-cert = "/etc/cert"
sync_binlog = "1"
"##;
        assert_eq!(options.text().split_once('\n').unwrap().1, expected);
    }
}
