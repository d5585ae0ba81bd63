//! The arguments of the two handlers and the defaults file (`spec/handlers.md` §2).
//!
//! `/etc/default/drbd-snapshot` is a shell script for drbd-utils. Here it is read and not run: it may hold assignments,
//! with or without quotes. A line that needs a shell is an error that names the line.

use std::ffi::OsString;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result, anyhow, bail};
use clap::{Parser, ValueEnum};
use palisade_os::error::report;
use palisade_os::log::syslog::{self, LOCAL5};

const DEFAULTS_FILE: &str = "/etc/default/drbd-snapshot";
const PERCENT_DEFAULT: u64 = 10;
const ADDITIONAL_KIB_DEFAULT: u64 = 10_240;
/// The resync waits while the handler runs. The engine's own limit is far above this.
const TIMEOUT_DEFAULT_S: u64 = 120;

/// What happens when there is not enough room.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum LowSpace {
    /// Do not create a snapshot.
    Refuse,
    /// Warn and create snapshots as large as the free space allows.
    Warn,
}

/// Snapshot a resource's backing devices before a resync and remove the snapshots afterwards.
#[derive(Debug, Clone, Parser)]
#[command(disable_version_flag = true, no_binary_name = true)]
struct Args {
    /// Space for writes during the resync, as a percentage of the volume size [default: 10]
    #[arg(short, long, value_name = "PERCENT", value_parser = clap::value_parser!(u64).range(0..=1000))]
    percent: Option<u64>,
    /// Extra space on top of the out-of-sync data, in KiB [default: 10240]
    #[arg(short, long, value_name = "KIB")]
    additional: Option<u64>,
    /// Refuse the resync if the snapshot cannot be created
    #[arg(short = 'n', long)]
    disconnect_on_error: bool,
    /// Log every command and its result
    #[arg(short, long)]
    verbose: bool,
    /// Syslog facility [default: local5]
    #[arg(short, long, value_name = "FACILITY", value_parser = facility)]
    logfacility: Option<u8>,
    /// Action when free space is low: create no snapshots, or smaller ones [default: refuse]
    #[arg(long, value_enum)]
    low_space: Option<LowSpace>,
    /// Handler timeout in seconds [default: 120]
    #[arg(long, value_name = "SECONDS", value_parser = clap::value_parser!(u64).range(1..=3600))]
    timeout: Option<u64>,
    /// Options for lvcreate
    #[arg(last = true, value_name = "LVCREATE_OPTION")]
    lvcreate: Vec<String>,
}

/// What the administrator wants.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Options {
    /// `--percent`.
    pub percent: u64,
    /// `--additional`.
    pub additional_kib: u64,
    /// `--disconnect-on-error`: no snapshot, no resync.
    pub demanded: bool,
    /// `--verbose`.
    pub verbose: bool,
    /// `--logfacility`.
    pub facility: u8,
    /// `--low-space`.
    pub low_space: LowSpace,
    /// `--timeout`.
    pub timeout: Duration,
    /// `SNAP_NAME`, in place of a name that is made from the volume's.
    pub snap_name: Option<String>,
    /// Options for lvcreate.
    pub lvcreate: Vec<String>,
}

/// Options that cannot be used.
#[derive(Debug, PartialEq, Eq)]
pub enum OptionsError {
    /// Help was asked for.
    Help(String),
    /// The options are wrong.
    Bad {
        /// What is wrong.
        text: String,
        /// Whether `-n` is there.
        demanded: bool,
    },
}

/// Largest defaults file.
const FILE_BYTES_MAX: u64 = 1 << 20;

/// Reads the arguments. What they do not say is taken from the defaults file.
pub fn read(args: &[OsString]) -> Result<Options, OptionsError> {
    read_with(args, Path::new(DEFAULTS_FILE))
}

fn read_with(args: &[OsString], file: &Path) -> Result<Options, OptionsError> {
    let demanded = demands(args);
    let bad = |text: String, also: bool| OptionsError::Bad { text, demanded: demanded || also };
    let mut defaults = Defaults::default();
    let loaded = defaults.load(file);
    // A line before the wrong one may demand a snapshot.
    let file_demands = defaults.demanded.unwrap_or(false);
    loaded.map_err(|e| bad(format!("{}: {}", file.display(), report(&*e)), file_demands))?;
    let args = Args::try_parse_from(args).map_err(|e| match e.kind() {
        clap::error::ErrorKind::DisplayHelp => OptionsError::Help(e.to_string()),
        _ => bad(e.to_string().lines().next().unwrap_or_default().to_owned(), file_demands),
    })?;
    Ok(Options {
        percent: args.percent.or(defaults.percent).unwrap_or(PERCENT_DEFAULT),
        additional_kib: args.additional.or(defaults.additional).unwrap_or(ADDITIONAL_KIB_DEFAULT),
        demanded: args.disconnect_on_error || file_demands,
        verbose: args.verbose || defaults.verbose.unwrap_or(false),
        facility: args.logfacility.unwrap_or(LOCAL5),
        low_space: args.low_space.or(defaults.low_space).unwrap_or(LowSpace::Refuse),
        timeout: Duration::from_secs(args.timeout.unwrap_or(TIMEOUT_DEFAULT_S)),
        snap_name: defaults.snap_name,
        lvcreate: if args.lvcreate.is_empty() { defaults.lvcreate } else { args.lvcreate },
    })
}

fn facility(name: &str) -> Result<u8, String> {
    syslog::facility(name).ok_or_else(|| "unknown syslog facility".to_owned())
}

/// Whether `-n` is among the arguments, even if others are wrong.
fn demands(args: &[OsString]) -> bool {
    args.iter().take_while(|a| *a != "--").filter_map(|a| a.to_str()).any(|a| {
        let short = a.strip_prefix('-').filter(|s| !s.starts_with('-'));
        a == "--disconnect-on-error"
            || short.is_some_and(|s| s.chars().take_while(|c| "nv".contains(*c)).any(|c| c == 'n'))
    })
}

#[derive(Debug, Default, PartialEq, Eq)]
struct Defaults {
    percent: Option<u64>,
    additional: Option<u64>,
    demanded: Option<bool>,
    verbose: Option<bool>,
    low_space: Option<LowSpace>,
    snap_name: Option<String>,
    lvcreate: Vec<String>,
}

impl Defaults {
    /// Applies the lines of the file, up to the first invalid one.
    fn load(&mut self, file: &Path) -> Result<()> {
        let text = match palisade_control::text::read_text(file, FILE_BYTES_MAX) {
            Err(e) if e.kind() == std::io::ErrorKind::NotFound => return Ok(()),
            text => text?,
        };
        text.lines()
            .zip(1..)
            .try_for_each(|(line, number)| self.line(line).with_context(|| format!("line {number}")))
    }

    fn line(&mut self, line: &str) -> Result<()> {
        let line = line.trim();
        let line = line.strip_prefix("export ").unwrap_or(line).trim_start();
        if line.is_empty() || line.starts_with('#') {
            return Ok(());
        }
        let (name, value) = line
            .split_once('=')
            .with_context(|| format!("'{line}' is not an assignment; this file is parsed, not executed"))?;
        let value = unquote(value)?;
        let number =
            || value.parse::<u64>().map_err(|_| anyhow!("invalid number '{value}' for {name}")).map(Some);
        match name {
            "SNAP_PERC" => self.percent = number()?.filter(|p| *p <= 1000),
            "SNAP_ADDITIONAL" => self.additional = number()?,
            "DISCONNECT_ON_ERROR" => self.demanded = Some(is_set(&value)),
            "BE_VERBOSE" => self.verbose = Some(is_set(&value)),
            "SNAP_NAME" => self.snap_name = Some(value).filter(|v| !v.is_empty()),
            "LVC_OPTIONS" => self.lvcreate = value.split_whitespace().map(str::to_owned).collect(),
            "SNAP_LOW_SPACE" => {
                self.low_space = Some(LowSpace::from_str(&value, false).map_err(anyhow::Error::msg)?);
            }
            _ => bail!("unknown setting '{name}'"),
        }
        Ok(())
    }
}

fn is_set(value: &str) -> bool {
    !matches!(value, "" | "0" | "no" | "false")
}

/// A value as a shell would read it, if it needs no shell.
fn unquote(text: &str) -> Result<String> {
    let needs_shell = || Err(anyhow!("{text} requires shell evaluation; this file is parsed, not executed"));
    for quote in ['\'', '"'] {
        if let Some(rest) = text.strip_prefix(quote) {
            let Some((value, tail)) = rest.split_once(quote) else { return needs_shell() };
            let tail = tail.trim_start();
            let plain = tail.is_empty() || tail.starts_with(['#', ';']);
            let expands = quote == '"' && value.contains(['$', '`', '\\']);
            return if plain && !expands { Ok(value.to_owned()) } else { needs_shell() };
        }
    }
    let (value, tail) = text.split_once(char::is_whitespace).unwrap_or((text, ""));
    let tail = tail.trim_start();
    if value.contains(['$', '`', '\\', '\'', '"', ';', '&', '|', '(', ')', '<', '>'])
        || !(tail.is_empty() || tail.starts_with('#'))
    {
        return needs_shell();
    }
    Ok(value.to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn options(args: &[&str], file: Option<&str>) -> Result<Options, OptionsError> {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("defaults");
        if let Some(text) = file {
            std::fs::write(&path, text).unwrap();
        }
        let args: Vec<OsString> = args.iter().map(OsString::from).collect();
        read_with(&args, &path)
    }

    #[test]
    fn defaults_are_those_of_the_reference() {
        let got = options(&[], None).unwrap();
        assert_eq!((got.percent, got.additional_kib, got.demanded, got.verbose), (10, 10_240, false, false));
        assert_eq!((got.facility, got.lvcreate.len(), got.snap_name), (LOCAL5, 0, None));
    }

    #[test]
    fn every_option_in_both_spellings() {
        let short = options(&["-p", "15", "-a", "0", "-nv", "-l", "daemon", "--", "-c", "64k", "-n"], None);
        let long = options(
            &[
                "--percent=15",
                "--additional",
                "0",
                "--disconnect-on-error",
                "--verbose",
                "--logfacility=daemon",
                "--",
                "-c",
                "64k",
                "-n",
            ],
            None,
        );
        assert_eq!(short, long);
        let got = short.unwrap();
        assert_eq!((got.percent, got.additional_kib, got.demanded, got.verbose), (15, 0, true, true));
        assert_eq!(
            (got.facility, got.lvcreate),
            (syslog::DAEMON, vec!["-c".into(), "64k".into(), "-n".into()])
        );
        assert_eq!(options(&["--low-space", "warn"], None).unwrap().low_space, LowSpace::Warn);
        assert!(matches!(options(&["--help"], None), Err(OptionsError::Help(_))));
    }

    #[test]
    fn weakness_5_6_wrong_options_end_at_once_and_do_not_hide_a_demand() {
        let bad = |args: &[&str], file| match options(args, file) {
            Err(OptionsError::Bad { demanded, .. }) => demanded,
            other => panic!("{other:?}"),
        };
        assert!(!bad(&["--perc"], None));
        assert!(!bad(&["-p"], None));
        assert!(!bad(&["-p", "ten"], None));
        assert!(!bad(&["-l", "local8"], None));
        assert!(!bad(&["extra"], None));
        assert!(bad(&["-n", "--bogus"], None));
        assert!(bad(&["-vn", "-p", "x"], None));
        assert!(bad(&["--bogus", "--disconnect-on-error"], None));
        assert!(bad(&["--bogus"], Some("DISCONNECT_ON_ERROR=1\n")));
        assert!(bad(&[], Some("DISCONNECT_ON_ERROR=1\nSNAP_PERC=$(rm -rf /)\n")));
        assert!(!bad(&["--bogus", "--", "-n"], None));
    }

    #[test]
    fn the_command_line_wins_over_the_file() {
        let file = "# sizes\nSNAP_PERC=20\nexport SNAP_ADDITIONAL='4096'  # KiB\nSNAP_NAME=\"x-snap\"\n\
                    DISCONNECT_ON_ERROR=true\nBE_VERBOSE=0\nLVC_OPTIONS=\"-c 64k\"\nSNAP_LOW_SPACE=warn\n";
        let got = options(&["-p", "5"], Some(file)).unwrap();
        assert_eq!((got.percent, got.additional_kib, got.demanded, got.verbose), (5, 4096, true, false));
        assert_eq!((got.snap_name.as_deref(), got.low_space), (Some("x-snap"), LowSpace::Warn));
        assert_eq!(got.lvcreate, ["-c", "64k"]);
        assert_eq!(options(&["--", "-r", "0"], Some(file)).unwrap().lvcreate, ["-r", "0"]);
    }

    #[test]
    fn the_file_is_never_run() {
        for line in ["SNAP_PERC=`id`", "SNAP_NAME=\"$LV\"", "SNAP_PERC=1; id", "id", ". /etc/x", "X=1"] {
            assert!(options(&[], Some(line)).is_err(), "{line}");
        }
    }
}
