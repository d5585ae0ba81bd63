//! `palisade-csi setup`: prepares a host before the driver starts there.

mod files;
pub mod join;

use std::ffi::OsStr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use palisade_os::{child, file, program};
use tracing::{info, warn};

use crate::host;

/// systemd and udev read it too, and no package manager writes there.
const PREFIX: &str = "/usr/local";
/// The image's copy of [`PREFIX`].
const PAYLOAD: &str = "/usr/share/palisade-csi/host";
const POOLS: &str = "/etc/palisade/pools.toml";
const COMMAND_TIMEOUT: Duration = Duration::from_secs(120);

/// Install Palisade on the host unless it has its own, and join the other nodes; needs a privileged pod
#[derive(clap::Args)]
pub struct Args {
    /// Secret in which the nodes exchange invitations
    #[arg(long, value_name = "NAME")]
    secret: String,
    /// Directory for the volumes, on a host that has neither its own Palisade nor /etc/palisade/pools.toml
    #[arg(long, value_name = "PATH")]
    pool: Option<PathBuf>,
}

pub fn run(Args { secret, pool }: Args) -> Result<()> {
    ensure!(pool.iter().all(|path| path.is_absolute()), "--pool (hosts.pool) must be an absolute path");
    let (account, payload) = (host::service_account()?, host::keep(PAYLOAD)?);
    host::enter()?;
    let _log = crate::start_log();
    ensure!(Path::new("/run/systemd/system").is_dir(), "the host does not run systemd");
    // That comes first for systemd and for the administrator's shell.
    let local = Some(Path::new(PREFIX).join("sbin/palisade")).filter(|path| path.exists());
    match local.or_else(|| program::CLI.find().ok()) {
        Some(own) if !files::is_own(PREFIX.as_ref(), &own)? => {
            if own.starts_with(PREFIX) {
                files::disown(PREFIX.as_ref())?;
            }
            let own = own.display();
            ensure!(
                program::MANAGER.find().is_ok(),
                "the host has {own}, but no manager; upgrade or remove that installation"
            );
            info!("using the host's {own}");
        }
        _ => {
            install(&payload)?;
            pool.iter().try_for_each(|directory| create_pool(directory))?;
        }
    }
    file::create_dirs(&palisade_api::directory())?;
    command("systemctl", &["start", palisade_api::UNIT])?;
    crate::runtime()?.block_on(async {
        join::Board::new(account.try_into()?, secret).join().await;
        Ok(())
    })
}

fn install(payload: &Path) -> Result<()> {
    let version = command(payload.join("sbin/palisade"), &["--version"])
        .context("the programs do not run on this host; build the image on its distribution, or install Palisade's package")?;
    let count = files::install(payload, PREFIX.as_ref())?;
    info!("{} is installed in {PREFIX}; {count} files were written", version.trim());
    // Also without a change, because the last attempt may have ended here.
    command("systemctl", &["daemon-reload"])?;
    let settings = format!("--load={PREFIX}/lib/sysctl.d/60-palisade.conf");
    for result in [command("udevadm", &["control", "--reload"]), command("sysctl", &[&settings])] {
        if let Err(why) = result {
            warn!("{why}; the settings apply from the next boot");
        }
    }
    Ok(())
}

fn create_pool(directory: &Path) -> Result<()> {
    if file::exists(POOLS.as_ref()) {
        info!("keeping {POOLS}; edit that file to change the pools");
        return Ok(());
    }
    file::create_dirs(directory)?;
    // A JSON string is a TOML string too.
    let text = format!("[files]\ndirectory = {}\n", serde_json::to_string(directory)?);
    file::replace(POOLS.as_ref(), text, file::PUBLIC)?;
    info!("created the pool 'files' in {}", directory.display());
    Ok(())
}

fn command(program: impl AsRef<OsStr>, args: &[&str]) -> Result<String> {
    let name = program.as_ref().to_string_lossy();
    Ok(child::Command::new(&program, args).run(COMMAND_TIMEOUT)?.checked(&name)?)
}
