//! The command line of the constraint handlers (`spec/fence-peer.md` §2): `--x=v` and `--x v`. An unknown option is
//! reported and ignored: a handler that refuses to work leaves I/O frozen.

use std::path::{Path, PathBuf};
use std::time::Duration;

use palisade_os::log::syslog;
use palisade_pacemaker::Environment;

const LOCK_DIR: &str = "/var/run/drbd/lock";
const ID_PREFIX: &str = "drbd-fence-by-handler";

/// What was asked for.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Options {
    /// The DRBD resource; `None` if neither an option nor the environment names it.
    pub resource: Option<String>,
    /// XML id of what is constrained; else it is looked for.
    pub master_id: Option<String>,
    /// Role of the rule.
    pub role: String,
    /// Node attribute instead of the name.
    pub attribute: Option<String>,
    /// Beginning of all ids.
    pub id_prefix: String,
    /// Bound of the wait for a definite state of the peers.
    pub timeout: Duration,
    /// Bound of the wait for a cluster that answers.
    pub dc_timeout: Duration,
    /// How long a link that only hiccups may take to come back.
    pub hickup: Duration,
    /// Do not log the environment and that there is nothing to do.
    pub quiet: bool,
    /// Unfence only what does not ban this node.
    pub owner_match: bool,
    /// Give up without the lock.
    pub flock_required: bool,
    /// Bound of the wait for the lock.
    pub flock_timeout: Duration,
    /// The lock file; `None` if there is to be none.
    pub lock: Option<PathBuf>,
    /// Syslog facility.
    pub facility: u8,
    /// Reboot this node if it is Primary and fencing failed.
    pub suicide: bool,
    /// Take an unreachable peer for outdated; only from a terminal.
    pub unreachable_is_outdated: bool,
    /// A peer the cluster has no state of counts as reachable (for cluster test suites).
    pub cts_mode: bool,
    /// Do not answer 5 for a peer that is neither known dead nor reachable; not in the scripts.
    pub require_confirmed: bool,
}

/// The options, and complaints about them.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Parsed {
    /// The options.
    pub options: Options,
    /// Sentences for the log.
    pub complaints: Vec<String>,
}

/// Long name, short name, whether it takes a value.
const KNOWN: [(&str, &str, bool); 20] = [
    ("--resource", "-r", true),
    ("--master-id", "-i", true),
    ("--role", "-l", true),
    ("--fencing-attribute", "-a", true),
    ("--id-prefix", "-p", true),
    ("--timeout", "-t", true),
    ("--dc-timeout", "-d", true),
    ("--net-hickup", "", true),
    ("--network-hickup", "", true),
    ("--quiet", "", false),
    ("--unfence-only-if-owner-match", "", false),
    ("--flock-required", "", false),
    ("--flock-timeout", "", true),
    ("--lock-dir", "", true),
    ("--lock-file", "", true),
    ("--logfacility", "", true),
    ("--suicide-on-failure-if-primary", "", false),
    ("--unreachable-peer-is-outdated", "", false),
    ("--CTS-mode", "", false),
    // Not in the specification.
    ("--require-confirmed-peer", "", false),
];

impl Parsed {
    /// Reads the arguments, and after them those of `OCF_RESKEY_unfence_extra_args`. `terminal` says whether standard
    /// input is a terminal.
    #[must_use]
    pub fn new(args: &[String], environment: &Environment, terminal: bool) -> Self {
        let extra = environment.parameter("unfence_extra_args").unwrap_or_default();
        let mut words = args.iter().map(String::as_str).chain(extra.split_whitespace());
        let mut parsed = Self { options: defaults(), complaints: Vec::new() };
        let mut lock = LockLocation::default();
        while let Some(word) = words.next() {
            let (name, attached) = match word.split_once('=') {
                Some((name, value)) if name.starts_with('-') => (name, Some(value)),
                _ => (word, None),
            };
            let Some((long, takes_value)) = known(name) else {
                parsed.complaints.push(format!("Ignoring unknown option '{name}'."));
                continue;
            };
            let value = if takes_value { attached.or_else(|| words.next()) } else { attached };
            match (takes_value, value) {
                (false, None) => parsed.switch(long, terminal),
                (true, Some(value)) => parsed.set(long, value, &mut lock),
                (false, Some(_)) => {
                    parsed.complaints.push(format!("Ignoring option '{long}': it does not accept a value."));
                }
                (true, None) => {
                    parsed.complaints.push(format!("Ignoring option '{long}': it requires a value."));
                }
            }
        }
        if parsed.options.resource.is_none() {
            parsed.options.resource = environment.resource().map(str::to_owned);
        }
        let resource = parsed.options.resource.clone().unwrap_or_default();
        parsed.options.lock = lock.path(&resource, &mut parsed.complaints);
        parsed
    }

    fn switch(&mut self, long: &str, terminal: bool) {
        match long {
            "--quiet" => self.options.quiet = true,
            "--unfence-only-if-owner-match" => self.options.owner_match = true,
            "--flock-required" => self.options.flock_required = true,
            "--suicide-on-failure-if-primary" => self.options.suicide = true,
            "--CTS-mode" => self.options.cts_mode = true,
            "--require-confirmed-peer" => self.options.require_confirmed = true,
            // Only --unreachable-peer-is-outdated is left.
            _ if terminal => self.options.unreachable_is_outdated = true,
            _ => self.complaints.push(format!("Ignoring option '{long}': standard input is not a terminal.")),
        }
    }

    fn set(&mut self, long: &str, value: &str, lock: &mut LockLocation) {
        let text = Some(value.to_owned()).filter(|value| !value.is_empty());
        match long {
            "--resource" => self.options.resource = text,
            "--master-id" => self.options.master_id = text,
            "--fencing-attribute" => self.options.attribute = text.filter(|name| name != "#uname"),
            "--role" => {
                match text.filter(|role| ["Master", "Promoted", "Started"].contains(&role.as_str())) {
                    Some(role) => self.options.role = role,
                    None => self.complaints.push(format!(
                        "Invalid role '{value}' (expected Master, Promoted or Started); using {}.",
                        self.options.role
                    )),
                }
            }
            "--id-prefix" => match text {
                Some(prefix) => self.options.id_prefix = prefix,
                None => self.complaints.push("Ignoring empty --id-prefix.".to_owned()),
            },
            "--logfacility" => match syslog::facility(value) {
                Some(facility) => self.options.facility = facility,
                None => self.complaints.push(format!("Ignoring unknown syslog facility '{value}'.")),
            },
            "--lock-dir" => lock.directory = Some(value.to_owned()),
            "--lock-file" => lock.file = Some(value.to_owned()),
            _ => self.set_seconds(long, value),
        }
    }

    fn set_seconds(&mut self, long: &str, value: &str) {
        let Ok(seconds) = value.trim().parse::<u32>() else {
            self.complaints.push(format!("Ignoring invalid {long} '{value}': expected a number of seconds."));
            return;
        };
        let bound = Duration::from_secs(seconds.into()).min(palisade_os::deadline::DURATION_MAX);
        match long {
            "--timeout" => self.options.timeout = bound,
            "--dc-timeout" => self.options.dc_timeout = bound,
            "--flock-timeout" => self.options.flock_timeout = bound,
            _ => self.options.hickup = bound,
        }
    }
}

fn defaults() -> Options {
    Options {
        resource: None,
        master_id: None,
        role: "Master".to_owned(),
        attribute: None,
        id_prefix: ID_PREFIX.to_owned(),
        timeout: Duration::from_secs(90),
        dc_timeout: Duration::from_secs(20),
        hickup: Duration::ZERO,
        quiet: false,
        owner_match: false,
        flock_required: false,
        flock_timeout: Duration::from_secs(120),
        lock: None,
        facility: syslog::LOCAL5,
        suicide: false,
        unreachable_is_outdated: false,
        cts_mode: false,
        require_confirmed: false,
    }
}

fn known(name: &str) -> Option<(&'static str, bool)> {
    let same =
        |(long, short, _): &&(&str, &str, bool)| *long == name || (!short.is_empty() && *short == name);
    KNOWN.iter().find(same).map(|(long, _, takes_value)| (*long, *takes_value))
}

/// `--lock-dir` and `--lock-file` as given.
#[derive(Default)]
struct LockLocation {
    directory: Option<String>,
    file: Option<String>,
}

impl LockLocation {
    /// `NONE` for either means no lock. A relative file lies in the directory; an absolute one does not need it. A
    /// directory that is not absolute is not used.
    fn path(self, resource: &str, complaints: &mut Vec<String>) -> Option<PathBuf> {
        if [&self.directory, &self.file].into_iter().flatten().any(|value| value == "NONE") {
            return None;
        }
        let directory =
            self.directory.filter(|value| !value.is_empty()).unwrap_or_else(|| LOCK_DIR.to_owned());
        let directory = if directory.starts_with('/') {
            directory
        } else {
            complaints
                .push(format!("Lock directory '{directory}' is not an absolute path; using {LOCK_DIR}."));
            LOCK_DIR.to_owned()
        };
        let file = self.file.filter(|value| !value.is_empty());
        let file = file.unwrap_or_else(|| format!("fence.{}", resource.replace('/', "_")));
        // Joining an absolute path takes that path alone.
        Some(Path::new(&directory).join(file))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(args: &[&str], vars: &[(&str, &str)]) -> Parsed {
        let args: Vec<String> = args.iter().map(|arg| (*arg).to_owned()).collect();
        Parsed::new(&args, &Environment::from_vars(vars.iter().copied()), false)
    }

    #[test]
    fn defaults_are_those_of_the_specification() {
        let Parsed { options, complaints } = parse(&[], &[("DRBD_RESOURCE", "r/0")]);
        assert!(complaints.is_empty());
        assert_eq!(options.resource.as_deref(), Some("r/0"));
        assert_eq!(options.lock.as_deref(), Some(Path::new("/var/run/drbd/lock/fence.r_0")));
        assert_eq!((options.timeout.as_secs(), options.dc_timeout.as_secs()), (90, 20));
        assert_eq!((options.role.as_str(), options.facility), ("Master", syslog::LOCAL5));
        assert_eq!(options.flock_timeout.as_secs(), 120);
    }

    #[test]
    fn both_spellings_of_every_option() {
        for (long, short, takes_value) in
            KNOWN.iter().filter(|(long, ..)| *long != "--unreachable-peer-is-outdated")
        {
            let value = match *long {
                "--role" => "Started",
                "--logfacility" => "daemon",
                "--lock-dir" | "--lock-file" => "/l",
                "--resource" | "--master-id" | "--fencing-attribute" | "--id-prefix" => "x.y",
                _ => "7",
            };
            let default = parse(&[], &[]);
            let forms: Vec<Vec<String>> = if *takes_value {
                let mut forms = vec![vec![format!("{long}={value}")], vec![(*long).into(), value.into()]];
                if !short.is_empty() {
                    forms.push(vec![(*short).into(), value.into()]);
                }
                forms
            } else {
                vec![vec![(*long).into()]]
            };
            let read: Vec<Parsed> = forms
                .iter()
                .map(|form| parse(&form.iter().map(String::as_str).collect::<Vec<_>>(), &[]))
                .collect();
            assert!(read.iter().all(|one| *one == read[0] && one.complaints.is_empty()), "{long}: {read:?}");
            assert_ne!(read[0], default, "{long} changes nothing");
        }
    }

    #[test]
    fn weakness_1_15_what_is_not_understood_is_reported_and_ignored() {
        let parsed = parse(
            &["--what", "-z=1", "word", "--timeout=soon", "--role", "Boss", "--quiet=yes", "--dc-timeout"],
            &[("DRBD_RESOURCE", "r0")],
        );
        assert_eq!(parsed.complaints.len(), 7, "{:?}", parsed.complaints);
        assert_eq!(parsed.options, parse(&[], &[("DRBD_RESOURCE", "r0")]).options);
    }

    #[test]
    fn arguments_of_the_agent_come_last() {
        let extra = [("OCF_RESKEY_unfence_extra_args", "--quiet  --timeout 5 --flock-timeout=0")];
        let options = parse(&["--timeout", "9"], &extra).options;
        assert!(options.quiet);
        assert_eq!((options.timeout.as_secs(), options.flock_timeout.as_secs()), (5, 0));
    }

    #[test]
    fn where_the_lock_is() {
        let lock = |args: &[&str]| parse(args, &[("DRBD_RESOURCE", "r0")]).options.lock;
        assert_eq!(lock(&["--lock-dir", "NONE"]), None);
        assert_eq!(lock(&["--lock-file=NONE"]), None);
        assert_eq!(lock(&["--lock-dir=/d", "--lock-file=f"]), Some("/d/f".into()));
        assert_eq!(lock(&["--lock-dir=/d", "--lock-file=/e/f"]), Some("/e/f".into()));
        let relative = parse(&["--lock-dir=d"], &[("DRBD_RESOURCE", "r0")]);
        assert_eq!(relative.options.lock, Some("/var/run/drbd/lock/fence.r0".into()));
        assert_eq!(relative.complaints.len(), 1);
    }

    #[test]
    fn the_override_needs_a_terminal() {
        let args = ["--unreachable-peer-is-outdated".to_owned()];
        let with = |terminal| Parsed::new(&args, &Environment::default(), terminal);
        assert!(!with(false).options.unreachable_is_outdated && with(false).complaints.len() == 1);
        assert!(with(true).options.unreachable_is_outdated);
    }
}
