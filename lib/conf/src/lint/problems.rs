//! What the parser and the checks refuse, as findings.

use super::rules::{self, Rule};
use super::{Finding, Lint};
use crate::error::{Error, Loc, Problem};
use crate::options::OptionError;
use crate::{Config, options};

/// Findings out of an error of loading.
pub(super) fn of_loading(error: &Error, lint: &mut Lint<'_>) {
    for problem in error.problems() {
        add(problem, lint);
    }
}

/// What only shows on this host.
pub(super) fn of_host(config: &Config, lint: &mut Lint<'_>) {
    for resource in &config.resources {
        if let Err(error) = resource.expanded() {
            of_loading(&error, lint);
        }
        let Some(host) = lint.facts.host() else { continue };
        let mut found: Vec<Problem> = resource.resync_after_problems(host);
        found.extend(resource.command_checks(host).err().iter().flat_map(Error::problems).cloned());
        if !config.ip_verification_disabled() {
            found.extend(resource.check_address(host).err().iter().flat_map(Error::problems).cloned());
        }
        for problem in &found {
            add(problem, lint);
        }
    }
}

/// The problem without words that may be part of a secret.
fn redacted(problem: &Problem) -> Problem {
    let mut problem = problem.clone();
    match &mut problem {
        Problem::Expected { got: shown, .. }
        | Problem::BadValue { value: shown, .. }
        | Problem::TokenTooLong { text: shown, .. }
        | Problem::StringTooLong { text: shown, .. }
        | Problem::UnterminatedString { text: shown, .. } => *shown = shown.redacted(),
        Problem::Ambiguous { first, second, .. } => {
            *first = first.redacted();
            *second = second.redacted();
        }
        _ => {}
    }
    problem
}

fn add(problem: &Problem, lint: &mut Lint<'_>) {
    let needle = needle(problem);
    let problem = &redacted(problem);
    let text = problem.to_string();
    let message = text.lines().map(str::trim).collect::<Vec<_>>().join(" ");
    let at = problem.at();
    // The place stands in front of the finding anyway.
    let message =
        at.and_then(|at| message.strip_prefix(&format!("{at}: ")).map(str::to_owned)).unwrap_or(message);
    let place = match (at, problem) {
        (Some(at), Problem::Expected { columns, .. }) => {
            lint.token(at, columns, &needle).or_else(|| lint.at(at, &needle))
        }
        (Some(at), _) => lint.at(at, &needle),
        (None, Problem::AddressNotLocal { resource, address, .. }) => {
            let mut found = None;
            if let Some(statement) = lint.tree.resource(resource) {
                for child in statement.children().iter().flat_map(super::Statement::children) {
                    found = found.or_else(|| {
                        child.words.iter().find(|word| word.text == *address).map(|word| word.place.clone())
                    });
                }
            }
            found
        }
        _ => None,
    };
    let rule = rule(problem);
    lint.add(Finding { rule, message, help: help(problem), place });
}

fn rule(problem: &Problem) -> &'static Rule {
    use Problem as P;
    match problem {
        P::CannotOpen { .. }
        | P::IsDirectory { .. }
        | P::NoText { .. }
        | P::FileTooLarge { .. }
        | P::MissingFile { .. } => rules::UNREADABLE,
        P::BadValue { .. }
        | P::OutOfRange { .. }
        | P::DeviceName { .. }
        | P::NoMinor { .. }
        | P::MinorMismatch { .. } => rules::BAD_VALUE,
        P::Conflict { .. }
        | P::AddressConflict { .. }
        | P::SameEndpoint { .. }
        | P::TwoSectionsForHost { .. }
        | P::Ambiguous { .. } => rules::DUPLICATE,
        P::LowerUndefined { .. }
        | P::EndpointHost { .. }
        | P::EndpointAddress { .. }
        | P::MeshHost { .. }
        | P::UnknownVolume { .. }
        | P::ResyncAfterUnknown { .. }
        | P::ResyncAfterAmbiguous { .. }
        | P::VolumeNotDefined { .. } => rules::UNDEFINED,
        P::AddressNotLocal { .. } => rules::ADDRESS_NOT_HERE,
        P::Expected { .. }
        | P::TokenTooLong { .. }
        | P::StringTooLong { .. }
        | P::UnterminatedString { .. }
        | P::SkipAtEof { .. }
        | P::IncludeTooDeep { .. }
        | P::TooMany { .. }
        | P::ProxyPlugin { .. }
        | P::PluginSemicolon { .. }
        | P::ControlCharacterInName
        | P::EmptyName => rules::SYNTAX,
        _ => rules::INCOMPLETE,
    }
}

/// What the problem is about, as it stands in the file.
fn needle(problem: &Problem) -> String {
    let cut = |text: String| text.trim_end_matches("...").to_owned();
    match problem {
        Problem::Expected { got, .. } => cut(got.to_string()),
        Problem::BadValue { value, option, .. } => {
            let value = cut(value.to_string());
            if value.is_empty() || option == "shared-secret" { option.clone() } else { value }
        }
        Problem::OutOfRange { text, .. } => text.clone(),
        Problem::Conflict { key, .. } => key.rsplit(':').next().unwrap_or(key).trim().to_owned(),
        Problem::MissingFile { path, .. } => path.clone(),
        Problem::EndpointHost { host, .. } | Problem::MeshHost { host, .. } => host.clone(),
        _ => String::new(),
    }
}

fn help(problem: &Problem) -> String {
    match problem {
        Problem::BadValue { option, value, reason, .. } => {
            let OptionError::NotValid { words } = reason else {
                return match options::table().iter().find(|spec| spec.name == option).map(|spec| spec.kind) {
                    Some(options::Kind::Number { min, max, .. }) => {
                        format!("use a number from {min} to {max}")
                    }
                    Some(options::Kind::Bool { .. }) => "use 'yes' or 'no'".to_owned(),
                    _ => String::new(),
                };
            };
            match options::closest(&value.to_string(), words.iter().copied()) {
                Some(word) => format!("did you mean '{word}'?"),
                None if words.is_empty() => String::new(),
                None => format!("expected one of: {}", words.join(", ")),
            }
        }
        Problem::Conflict { what, first, .. } => {
            format!("{what} first used at {first}; change or remove one of them")
        }
        Problem::AddressConflict { other, other_at, .. } => {
            format!(
                "use a separate port for each connection; this one is also used by resource '{other}' at {other_at}"
            )
        }
        Problem::AddressNotLocal { host, .. } => {
            format!("correct the address of '{host}', or bring up the interface that has it")
        }
        Problem::CannotOpen { path, reason } if !path.contains(['/', '.']) => {
            format!("{reason}; specify a file, not a resource name")
        }
        Problem::CannotOpen { reason, .. } | Problem::MissingFile { reason: Some(reason), .. } => {
            format!("{reason}; check the path and the permissions")
        }
        Problem::MissingFile { .. } => "correct the path, or create the file".to_owned(),
        _ => String::new(),
    }
}

impl Problem {
    /// The place it was noticed at.
    pub(crate) fn at(&self) -> Option<&Loc> {
        use Problem as P;
        match self {
            P::CannotOpen { .. }
            | P::IsDirectory { .. }
            | P::NoText { .. }
            | P::FileTooLarge { .. }
            | P::EmptyName
            | P::ControlCharacterInName
            | P::MeshNoAddress { .. }
            | P::AddressNotLocal { .. }
            | P::NotDefinedHere { .. }
            | P::ProxyNode { .. } => None,
            P::IncludeTooDeep { at, .. }
            | P::TokenTooLong { at, .. }
            | P::StringTooLong { at, .. }
            | P::UnterminatedString { at, .. }
            | P::Expected { at, .. }
            | P::BadValue { at, .. }
            | P::OutOfRange { at, .. }
            | P::Conflict { at, .. }
            | P::MissingFile { at, .. }
            | P::SkipAtEof { at }
            | P::HostInCommon { at }
            | P::AddressInFloating { at }
            | P::DeviceName { at }
            | P::NoMinor { at }
            | P::MinorMismatch { at, .. }
            | P::TooManyEndpoints { at, .. }
            | P::NoPath { at }
            | P::TwoNetsInConnection { at }
            | P::TwoNetsInMesh { at }
            | P::MixedPaths { at }
            | P::ProxyPlugin { at }
            | P::PluginSemicolon { at }
            | P::MixedVolumes { at }
            | P::ProxyAddressMissing { at, .. }
            | P::ModuleVersion { at, .. }
            | P::NoModuleVersion { at }
            | P::TooMany { at, .. }
            | P::Missing { at, .. }
            | P::NoHostSection { at, .. }
            | P::VolumeNotDefined { at, .. }
            | P::VolumeMissing { at, .. }
            | P::ImplicitOnOneSide { at, .. }
            | P::MixedInResource { at, .. }
            | P::LowerUndefined { at, .. }
            | P::EndpointHost { at, .. }
            | P::EndpointAddress { at, .. }
            | P::NoAddress { at, .. }
            | P::MeshHost { at, .. }
            | P::MeshWithProxy { at, .. }
            | P::TwoEndpoints { at, .. }
            | P::UnknownVolume { at, .. }
            | P::AddressConflict { at, .. }
            | P::SameEndpoint { at, .. }
            | P::TwoSectionsForHost { at, .. }
            | P::Ambiguous { at, .. }
            | P::EqualHashes { at, .. }
            | P::ProxyInSomeHosts { at, .. }
            | P::ProxyInSomeEndpoints { at, .. }
            | P::ResyncAfterUnknown { at, .. }
            | P::ResyncAfterAmbiguous { at, .. } => Some(at),
        }
    }
}
