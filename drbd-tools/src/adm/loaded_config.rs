//! The configuration and this host.

use std::cell::Cell;

use palisade_conf::{
    BUNDLED_ENGINE, Config, FileSource, HostIdentity, LoadOptions, ModuleVersion, Notice, Problem, Source,
};
use palisade_ui::{Failure, errln};
use palisade_volume::config::{host_name, pretended_name, this_host};

use super::request::Request;
use super::{EXIT_INVALID, verbs};

/// The loaded configuration and the identity of this host, from which commands are planned.
pub struct LoadedConfig {
    pub config: Config,
    pub host: HostIdentity,
    /// The file loaded, as given.
    pub file: String,
    /// Resources with a problem. `all` leaves them out.
    pub left_out: Vec<String>,
    /// Exit status of what was left out.
    pub code: i32,
}

impl LoadedConfig {
    pub fn load(request: &Request) -> Result<Self, Failure> {
        let file = match &request.config_file {
            Some(file) => file.clone(),
            None => palisade_conf::default_file("/etc", &FileSource).ok_or_else(|| {
                Failure::new(EXIT_INVALID, "Can not open '/etc/drbd.conf': No such file or directory")
            })?,
        };
        let more: Vec<&str> = request.config_to_test.iter().map(String::as_str).collect();
        let already_read: Vec<&str> = request.config_to_exclude.iter().map(String::as_str).collect();
        let options = LoadOptions {
            more: &more,
            already_read: &already_read,
            module_version: Some(pretended_version().unwrap_or(BUNDLED_ENGINE)),
        };
        let invalid = |e: palisade_conf::Error| {
            tell(e.notices(), request);
            let mut text = format!("{e}{}", did_you_mean(&e));
            if request.verb == "sh-nop" && !e.is_fatal() {
                text.push_str(&format!("\ncommand sh-nop exited with code {}", e.exit_code()));
            }
            Failure::new(i32::from(e.exit_code()), text)
        };
        let wanted = wanted_resources(request);
        let source = Measured::default();
        let config = match &wanted {
            Some(names) => Config::load_for(names, &file, &source, &options),
            None => Config::load_with(&file, &source, &options),
        };
        let config = config.map_err(invalid)?;
        tell(&config.notices, request);
        let host =
            if config.asks_for_addresses() { this_host() } else { HostIdentity::from(host_name().as_str()) };
        let mut left_out = Vec::new();
        // A dump makes its own checks: it also shows what cannot be expanded.
        if !matches!(request.verb.as_str(), "dump" | "dump-xml") {
            match &wanted {
                Some(names) => left_out = check_wanted(&config, names, &host).map_err(invalid)?,
                None => {
                    config.check(&host).map_err(invalid)?;
                    for resource in config.resources().iter().filter(|_| request.verb != "sh-nop") {
                        resource.command_checks(&host).map_err(invalid)?;
                    }
                }
            }
        }
        let incomplete = !left_out.is_empty()
            || config.notices.iter().any(|notice| matches!(notice, Notice::LeftOut { .. }));
        let all = request.objects.iter().any(|object| object == "all");
        let code = if all && wanted.is_some() && incomplete { EXIT_INVALID } else { 0 };
        Ok(Self { config, host, file, left_out, code })
    }
}

/// The resources that a command names. Problems of others do not stop it. With `all`, a command on engines does what it
/// can. `None`: the command needs the whole configuration.
fn wanted_resources(request: &Request) -> Option<Vec<&str>> {
    let works = || verbs::find(&request.verb).is_some_and(|verb| verb.needs_engine) && !request.dry_run;
    let can_tell = |object: &String| if object == "all" { works() } else { !object.starts_with("minor-") };
    if request.objects.is_empty()
        || !request.config_to_test.is_empty()
        || !request.objects.iter().all(can_tell)
    {
        return None;
    }
    let named = request.objects.iter().filter(|object| *object != "all");
    Some(named.filter_map(|object| object.split([':', '/']).next()).collect())
}

/// Checks the resources before a command on some of them. Problems of the others are only told; gives their names.
fn check_wanted(
    config: &Config,
    names: &[&str],
    host: &HostIdentity,
) -> Result<Vec<String>, palisade_conf::Error> {
    let mut others = Vec::new();
    for resource in config.resources() {
        match resource.check(host).and_then(|()| resource.command_checks(host)) {
            Err(error) if names.contains(&resource.name.as_str()) => return Err(error),
            Err(error) => {
                errln!("{error}");
                others.push(resource.name.to_string());
            }
            Ok(()) => {}
        }
    }
    Ok(others)
}

/// Files, and how much was read of them.
#[derive(Default)]
struct Measured {
    bytes: Cell<u64>,
}

/// With more text than this the heap is told to grow faster.
const MUCH_TEXT: u64 = 64 << 10;

impl Source for Measured {
    fn read(&self, path: &str) -> std::io::Result<Vec<u8>> {
        let bytes = std::fs::metadata(path).map_or(0, |file| file.len());
        let before = self.bytes.replace(self.bytes.get().saturating_add(bytes));
        if before < MUCH_TEXT && self.bytes.get() >= MUCH_TEXT {
            super::heap::expect_large();
        }
        FileSource.read(path)
    }

    fn glob(&self, pattern: &str) -> Vec<String> {
        FileSource.glob(pattern)
    }

    fn canonical(&self, path: &str) -> String {
        FileSource.canonical(path)
    }
}

/// Prints remarks about the configuration.
fn tell(notices: &[Notice], request: &Request) {
    for notice in notices {
        if request.verbose > 0 || !matches!(notice, Notice::NoIncludeMatch { .. }) {
            errln!("{notice}");
        }
    }
}

/// The option that a misspelled word is most like. A word that is right somewhere else is not misspelled.
fn did_you_mean(error: &palisade_conf::Error) -> String {
    let Some(Problem::Expected { got, .. }) = error.problems().last() else { return String::new() };
    let got = got.to_string();
    palisade_conf::options::nearest(&got)
        .filter(|spec| spec.name != got)
        .map_or_default(|spec| format!("\n\tDid you mean '{}'?", spec.name))
}

/// Says that this host pretends to be another one.
pub fn announce_pretence() {
    if let Some(name) = pretended_name() {
        errln!("\n   found __DRBD_NODE__ in environment\n   PRETENDING that I am >>{name}<<\n");
    }
}

/// `DRBD_DRIVER_VERSION_OVERRIDE=X.Y.Z`
fn pretended_version() -> Option<ModuleVersion> {
    let text = std::env::var("DRBD_DRIVER_VERSION_OVERRIDE").ok()?;
    let mut parts = text.split('.').map(str::parse);
    match (parts.next(), parts.next(), parts.next()) {
        (Some(Ok(a)), Some(Ok(b)), Some(Ok(c))) => Some(ModuleVersion(a, b, c)),
        _ => None,
    }
}
