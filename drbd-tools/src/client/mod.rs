//! `palisade client COMMAND...`: runs an unmodified client of the kernel's DRBD, such as the shell agent
//! `ocf:linbit:drbd`, which takes DRBD for absent as long as there is no `/proc/drbd`.
//!
//! Only the kernel can make a file in `/proc`. The client therefore gets a mount namespace of its own, in
//! which `/proc` is a directory of links to the real one, plus `drbd`. Nothing outside changes. Processes
//! born later have no entry of their own there (`self` is always right), so this is for programs that look
//! for DRBD and not for other processes. An engine that is started from there lives outside.

pub(crate) mod served;
mod sysfs;
mod sysfs_tree;
mod volumes;

use std::ffi::OsString;
use std::os::unix::fs::symlink;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::{fs, io};

use nix::mount::{MsFlags, mount};
use nix::sched::{CloneFlags, unshare};
use palisade_ui::{EXIT_USAGE, Failure, errln};
use palisade_volume::engines::namespace::REAL_PROC;

const VERSION_FILE: &str = "/proc/drbd";

/// As shells say that a command cannot be run.
const EXIT_NO_COMMAND: i32 = 127;

/// What failed, and how.
type Failed = (&'static str, io::Error);

/// Run a program with an emulated /proc/drbd
///
/// Use this for programs that detect DRBD by checking for /proc/drbd, such as the ocf:linbit:drbd agent. Without root
/// the program runs without the emulation: it cannot control DRBD anyway, but Pacemaker queries agent meta-data as an
/// unprivileged user.
#[derive(Debug, clap::Args)]
pub struct Args {
    /// Also emulate `/sys/block/drbdN`, for programs that read the device size from sysfs
    #[arg(long)]
    sysfs: bool,
    /// Internal: run the FUSE server for this sysfs directory
    #[arg(long, hide = true, exclusive = true)]
    serve_sysfs: Option<PathBuf>,
    /// Internal: run the FUSE server for `/proc/drbd`
    #[arg(long, hide = true, exclusive = true)]
    serve_volumes: bool,
    /// The program and its arguments
    #[arg(required = true, value_name = "COMMAND", trailing_var_arg = true, allow_hyphen_values = true)]
    command: Vec<std::ffi::OsString>,
}

/// Runs what the arguments after `client` name; returns only if that fails.
pub fn run(args: &Args) -> i32 {
    if args.serve_sysfs.is_some() || args.serve_volumes {
        return match args.serve_sysfs.as_deref().map_or_else(volumes::serve, sysfs::serve) {
            Ok(()) => 0,
            Err(e) => Failure::new(EXIT_USAGE, format!("palisade client: {e}.")).report(),
        };
    }
    // Not the lossy texts of the parsed arguments: the program gets its own as they are.
    let words = std::env::args_os().skip_while(|word| word != "client").skip(1);
    let own = |word: &OsString| word == "--sysfs" && args.sysfs;
    start(words.skip_while(own).collect(), args.sysfs).report()
}

fn start(mut words: Vec<OsString>, sysfs: bool) -> Failure {
    if words.first().is_some_and(|word| word == "--") {
        words.remove(0);
    }
    if nix::unistd::geteuid().is_root()
        && let Err((what, e)) = prepare(sysfs)
    {
        let text = format!(
            "palisade client: {what} failed: {e}. Mount privileges are required. The command was not run."
        );
        return Failure::new(EXIT_USAGE, text);
    }
    let program = words.remove(0);
    // libudev otherwise refuses a device whose directory is not on the kernel's sysfs.
    let lenient = sysfs.then_some(("SYSTEMD_DEVICE_VERIFY_SYSFS", "0"));
    let error = Command::new(&program).args(words).envs(lenient).exec();
    Failure::new(EXIT_NO_COMMAND, format!("palisade client: cannot run {}: {error}.", program.display()))
}

/// Gives this process what the kernel's DRBD would have made, as far as it is not there.
fn prepare(sysfs: bool) -> Result<(), Failed> {
    let version = !Path::new(VERSION_FILE).exists();
    let sysfs = sysfs && !sysfs::is_seen();
    if !version && !sysfs {
        return Ok(());
    }
    // Who serves it stays outside, where it keeps no file system in use.
    let served = sysfs.then(sysfs::begin).transpose().map_err(|e| ("serving /sys/block", e))?;
    let os = |what| move |e: nix::Error| (what, io::Error::from(e));
    let none: Option<&str> = None;
    unshare(CloneFlags::CLONE_NEWNS).map_err(os("creating a mount namespace"))?;
    // What is mounted outside later is seen here; what is mounted here is seen by nobody else.
    mount(none, "/", none, MsFlags::MS_REC | MsFlags::MS_SLAVE, none)
        .map_err(os("setting mount propagation"))?;
    served.map_or(Ok(()), sysfs::mount).map_err(|e| ("mounting /sys/block", e))?;
    if version { show_version() } else { Ok(()) }
}

/// Makes a `/proc` with `drbd` in it.
fn show_version() -> Result<(), Failed> {
    let os = |what| move |e: nix::Error| (what, io::Error::from(e));
    let none: Option<&str> = None;
    fs::create_dir_all(REAL_PROC).map_err(|e| ("creating /run/palisade-client", e))?;
    mount(Some("/proc"), REAL_PROC, none, MsFlags::MS_BIND | MsFlags::MS_REC, none)
        .map_err(os("bind-mounting /proc"))?;
    let safe = MsFlags::MS_NOSUID | MsFlags::MS_NODEV | MsFlags::MS_NOEXEC;
    mount(Some("palisade-client"), "/proc", Some("tmpfs"), safe, Some("mode=0555,size=1m"))
        .map_err(os("mounting tmpfs on /proc"))?;
    let volumes = volumes::are_wanted();
    fill(volumes).map_err(|e| ("populating /proc", e))?;
    if volumes && let Err(e) = volumes::show() {
        errln!("palisade client: cannot serve a live /proc/drbd, using a static copy: {e}.");
    }
    let read_only = safe | MsFlags::MS_REMOUNT | MsFlags::MS_RDONLY;
    mount(none, "/proc", none, read_only, none).map_err(os("remounting /proc read-only"))
}

fn fill(volumes: bool) -> io::Result<()> {
    for entry in fs::read_dir(REAL_PROC)? {
        let entry = entry?;
        symlink(entry.path(), Path::new("/proc").join(entry.file_name()))?;
    }
    fs::write(VERSION_FILE, if volumes { volumes::text() } else { crate::adm::usage::proc_drbd() })
}
