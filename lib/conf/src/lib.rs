//! The drbd.conf language: lexer, parser, model, inheritance, `dump`, and every option in one table.
//!
//! [`Config::load`] reads a configuration through a [`Source`] and checks it; [`Resource::view`] answers
//! what one host needs to bring a resource up; [`Config::dump`] prints the configuration the way
//! `drbdadm dump` does; [`options`] is the option table. Nothing in here touches the kernel, the network or
//! a clock, and the only I/O is [`Source`]'s.
//!
//! The language is described in spec/drbd-conf.md; error texts, places and exit codes are the reference's,
//! so that scripts which read them go on working.

#![forbid(unsafe_code)]
// A problem ends the run and is made once: boxing it would only clutter the signatures.
#![allow(clippy::result_large_err)]

mod check;
pub mod dump;
pub mod error;
mod expand;
mod lexer;
mod links;
pub mod lint;
pub mod model;
pub mod options;
mod parse;
mod proxies;
mod sites;
pub mod source;
pub mod text;
pub mod view;
mod xml;

pub use error::{Error, Loc, Notice, Problem};
pub use model::{
    Address, Body, Common, Config, Connection, Family, Global, Host, HostKind, MetaDisk, Resource,
    hostnames_equal,
};
pub use parse::ModuleVersion;
pub use proxies::ProxyView;
pub use source::{FileSource, MemorySource, Source};
pub use view::{HostIdentity, HostView};

/// The version of kernel module whose behaviour the bundled engine has.
pub const BUNDLED_ENGINE: ModuleVersion = ModuleVersion(9, 3, 0);

/// Names a configuration file may have, the preferred one first (spec/drbd-conf.md §1).
pub const DEFAULT_FILES: &[&str] =
    &["drbd-90.conf", "drbd-84.conf", "drbd-83.conf", "drbd-82.conf", "drbd-08.conf", "drbd.conf"];

/// The configuration file in a folder such as `/etc`: the first readable of [`DEFAULT_FILES`], else the first that is
/// there, so that reading it tells what is wrong with it.
#[must_use]
pub fn default_file(folder: &str, source: &dyn Source) -> Option<String> {
    let mut there = None;
    for path in DEFAULT_FILES.iter().map(|name| format!("{folder}/{name}")) {
        match source.read(&path) {
            Ok(_) => return Some(path),
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => {}
            Err(_) => there = there.or(Some(path)),
        }
    }
    there
}

/// Most files that are left out of a configuration.
const LEFT_OUT_MAX: usize = 64;

/// Whether a file can change nothing of the `wanted` resources: it names none of them, has no `common` or `global`
/// section and includes nothing. It is searched for these words alone. One that means something else there makes the
/// file count as needed, which does no harm.
fn is_about_others(wanted: &[&str], path: &str, source: &dyn Source) -> bool {
    const WIDE: [&str; 3] = ["common", "global", "include"];
    let bytes = match source.read(path) {
        Ok(bytes) if bytes.len() <= source::FILE_SIZE_MAX => bytes,
        Ok(_) => return false,
        Err(error) => return error.kind() == std::io::ErrorKind::IsADirectory,
    };
    // A file that cannot be decoded is never loaded. Its ASCII words still show whom it concerns, unless NULs divide them.
    let text = text::decode(&bytes).unwrap_or_else(|_| bytes.iter().copied().map(char::from).collect());
    if text.contains('\0') {
        return false;
    }
    let code = text.split(['\n', '\r']).filter_map(|line| line.split('#').next());
    let mut named = code.clone().flat_map(|line| line.split("resource").skip(1)).map(str::trim_start);
    let is_wanted = |rest: &str| wanted.iter().any(|name| rest.trim_start_matches('"').starts_with(name));
    !named.any(is_wanted)
        && !code.flat_map(|line| line.split(|c: char| !c.is_alphanumeric())).any(|word| WIDE.contains(&word))
}

/// How to load a configuration.
#[derive(Debug, Clone, Default)]
pub struct LoadOptions<'a> {
    /// Further files, parsed after the main one (`drbdadm -t`).
    pub more: &'a [&'a str],
    /// Files that count as read already, so that includes skip them (`drbdadm -E`).
    pub already_read: &'a [&'a str],
    /// What `require-drbd-module-version-*` compares with. Without it such a statement is an error.
    pub module_version: Option<ModuleVersion>,
}

impl Config {
    /// Reads and checks `path` (`-` is standard input) and everything it includes.
    /// `require-drbd-module-version-*` statements compare with [`BUNDLED_ENGINE`]; use
    /// [`Config::load_with`] for the version of a kernel module.
    ///
    /// # Errors
    /// Everything that is wrong, see [`Problem`].
    pub fn load(path: &str, source: &dyn Source) -> Result<Self, Error> {
        let options = LoadOptions { module_version: Some(BUNDLED_ENGINE), ..LoadOptions::default() };
        Self::load_with(path, source, &options)
    }

    /// Like [`Config::load`], with all choices.
    ///
    /// # Errors
    /// Everything that is wrong, see [`Problem`].
    pub fn load_with(path: &str, source: &dyn Source, options: &LoadOptions<'_>) -> Result<Self, Error> {
        check::finish(parse::Parser::run(source, path, options)?)
    }

    /// Like [`Config::load_with`], for a command about `resources` alone. Included files with something wrong in
    /// them are left out, and a notice tells what it is, as long as they can change nothing of these resources:
    /// somebody who is writing the file of another resource must not keep this one from being stopped.
    ///
    /// # Errors
    /// What is wrong with the files these resources need.
    pub fn load_for(
        resources: &[&str],
        path: &str,
        source: &dyn Source,
        options: &LoadOptions<'_>,
    ) -> Result<Self, Error> {
        let mut left_out: Vec<(String, Notice)> = Vec::new();
        let mut first = None;
        loop {
            let known = left_out.iter().map(|(file, _)| file.as_str());
            let already_read: Vec<&str> = options.already_read.iter().copied().chain(known).collect();
            let error =
                match Self::load_with(path, source, &LoadOptions { already_read: &already_read, ..*options })
                {
                    Ok(mut config) => {
                        let complete = resources.iter().all(|name| config.resource(name).is_some());
                        return match first {
                            Some(error) if !complete => Err(error),
                            _ => {
                                config.notices.extend(left_out.into_iter().map(|(_, notice)| notice));
                                Ok(config)
                            }
                        };
                    }
                    Err(error) => error,
                };
            let known = left_out.len();
            for problem in error.problems() {
                let file = match problem {
                    Problem::IsDirectory { path } | Problem::NoText { path, .. } => {
                        Some(source.canonical(path))
                    }
                    _ => problem.at().map(|at| at.resolved().file().to_owned()),
                };
                if let Some(file) = file.filter(|file| !left_out.iter().any(|(known, _)| known == file))
                    && is_about_others(resources, &file, source)
                {
                    left_out
                        .push((file.clone(), Notice::LeftOut { problem: Box::new(problem.clone()), file }));
                }
            }
            if left_out.len() == known || known > LEFT_OUT_MAX {
                return Err(first.unwrap_or(error));
            }
            first.get_or_insert(error);
        }
    }

    /// What every command but a plain dump needs: each resource can be expanded, and no two of its host
    /// sections are for `host`.
    ///
    /// # Errors
    /// The findings of all resources.
    pub fn check(&self, host: &HostIdentity) -> Result<(), Error> {
        let findings = self.resources.iter().filter_map(|resource| resource.check(host).err());
        Error::check(findings.flat_map(|error| error.problems().to_vec()).collect())
    }

    /// Whether the addresses of host sections need not exist on this host.
    #[must_use]
    pub fn ip_verification_disabled(&self) -> bool {
        self.global.as_ref().is_some_and(|global| global.is_set("disable-ip-verification"))
    }

    /// Whether it matters which addresses a host has: for its own sections to be found, or to be verified.
    #[must_use]
    pub fn asks_for_addresses(&self) -> bool {
        let mut hosts = self.resources.iter().flat_map(|resource| &resource.body.hosts);
        !self.ip_verification_disabled() || hosts.any(|host| !matches!(host.kind, HostKind::On(_)))
    }

    /// Parses the description of running resources (`drbdsetup show`): the same grammar with the words
    /// `_this_host`, `_remote_host`, `_peer_node_id`, `_cstate`. Nothing is inherited or checked.
    ///
    /// # Errors
    /// Syntax errors and bad values.
    pub fn parse_running(text: &str) -> Result<Vec<Resource>, Error> {
        let source = MemorySource::new().with("drbdsetup show", text);
        let out = parse::Parser::run(&source, "drbdsetup show", &LoadOptions::default())?;
        Error::check_fatal(out.problems)?;
        Ok(out.resources)
    }
}
