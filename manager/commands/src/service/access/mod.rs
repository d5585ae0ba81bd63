//! The resource agent `ocf:palisade:access`, which applies the [settings] of a service wherever it starts.

pub(crate) mod chap;
mod filter;

use std::net::IpAddr;
use std::path::PathBuf;

use anyhow::{Context, Result, anyhow, ensure};
use palisade_node::service::files::{Contents, File};
use palisade_node::service::pg_hba;
use palisade_os::file;
use palisade_pacemaker::{Environment, ExitCode, ocf};
use palisade_ui::{Errors, print};
use palisade_volume::config::layout::check_name;

use super::settings;

struct Agent<'e> {
    environment: &'e Environment,
    service: &'e str,
    allow: Vec<String>,
    /// The address, if not all clients are allowed.
    filtered: Option<IpAddr>,
}

/// Runs an action, and returns the exit status.
pub fn main(args: &[String]) -> i32 {
    let environment = Environment::from_process();
    let fail = |code, why: anyhow::Error| {
        ocf::exit_reason(&environment, &format!("{why:#}"));
        code
    };
    let result = match (args.first().map_or("", String::as_str), Agent::new(&environment)) {
        ("meta-data", _) => {
            print(include_str!("meta-data.xml"));
            Ok(ExitCode::Success)
        }
        ("start", Ok(agent)) => agent.start().map(|()| ExitCode::Success),
        ("stop", Ok(agent)) => agent.stop().map(|()| ExitCode::Success),
        ("monitor", Ok(agent)) => agent.monitor(),
        // It cannot have started with invalid parameters.
        ("validate-all", Ok(_)) | ("stop", Err(_)) => Ok(ExitCode::Success),
        ("start" | "monitor" | "validate-all", Err(why)) => Ok(fail(ExitCode::Configured, why)),
        _ => Ok(ExitCode::Unimplemented),
    };
    result.unwrap_or_else(|why| fail(ExitCode::Generic, why)).code().into()
}

impl<'e> Agent<'e> {
    fn new(environment: &'e Environment) -> Result<Self> {
        let service = environment.parameter("service").context("the parameter 'service' is missing")?;
        check_name(service)?;
        let networks = environment.parameter("allow").unwrap_or_default().split_whitespace();
        let allow =
            networks.map(settings::network).collect::<Result<Vec<_>, _>>().map_err(|why| anyhow!(why))?;
        let ip =
            || environment.parameter("ip").unwrap_or_default().parse().context("'allow' needs a valid 'ip'");
        Ok(Self { environment, service, filtered: (!allow.is_empty()).then(ip).transpose()?, allow })
    }

    fn has(&self, file: File) -> bool {
        self.environment
            .parameter("files")
            .is_some_and(|all| all.split_whitespace().any(|word| word == file.option()))
    }

    /// It exists while the resource is started.
    fn state_file(&self) -> PathBuf {
        palisade_control::runtime_dir().join(format!("{}.access", self.service))
    }

    fn start(&self) -> Result<()> {
        let Self { environment, service, allow, .. } = self;
        for path in File::ALL.into_iter().filter(|file| self.has(*file)).map(|file| file.path(service)) {
            ensure!(path.exists(), "{} is missing; copy it from another replica", path.display());
        }
        if let Some(ip) = self.filtered {
            filter::install(service, ip, allow)?;
        }
        if let Some(path) = environment.parameter("hba_file") {
            pg_hba::enforce(path.as_ref(), allow, self.has(File::TlsCert))?;
        }
        if let Some(iqn) = environment.parameter("target") {
            let (user, stored) = (chap::user(service), Contents::read(&File::ChapPassword.path(service))?);
            let password = chap::password(&stored)?;
            match environment.parameter("tgt_initiators") {
                Some(initiators) => chap::protect_tgt(iqn, &user, password, initiators)?,
                None => chap::protect_lio(iqn, &user, password)?,
            }
        }
        Ok(file::replace(&self.state_file(), "", file::PUBLIC)?)
    }

    /// What remains only keeps clients out, which is no reason to have the node fenced.
    fn stop(&self) -> Result<()> {
        let mut problems = Errors::default();
        if self.filtered.is_some() {
            problems.ok(filter::remove(self.service));
        }
        if let [Some(iqn), Some(initiators)] =
            ["target", "tgt_initiators"].map(|name| self.environment.parameter(name))
        {
            problems.ok(chap::release_tgt(iqn, &chap::user(self.service), initiators));
        }
        problems.warn();
        Ok(file::remove(&self.state_file())?)
    }

    fn monitor(&self) -> Result<ExitCode> {
        if !file::exists(&self.state_file()) {
            return Ok(ExitCode::NotRunning);
        }
        // A reload of the firewall flushes all tables.
        if let Some(ip) = self.filtered.filter(|_| !filter::is_installed(self.service)) {
            filter::install(self.service, ip, &self.allow)?;
        }
        Ok(ExitCode::Success)
    }
}
