//! What harms a service, or will later, although it would fail over now.

use palisade_node::example::shell_word;
use palisade_node::service::in_cluster::Service;
use palisade_node::service::tls;
use palisade_node::{filesystem, tool};
use palisade_os::neighbours;
use palisade_os::parallel::parallel_map;
use palisade_pacemaker::cib::Cib;
use palisade_volume::config::is_local;

use crate::problem::{Level, Problem, problem};

const EXPIRING: &str = "certificate needs renewal";
const SHARED_ADDRESS: &str = "another host has its address";
const STRAY_FILES: &str = "files outside the volume";
const STRAY_UNIT: &str = "unit runs without its volume";
const ENABLED_UNIT: &str = "unit is enabled";
pub const CANNOT_RESTART: &str = "could not start here again";

/// [`Problem::short`] of all [`problems`].
pub const ALL: [&str; 5] = [EXPIRING, SHARED_ADDRESS, STRAY_FILES, STRAY_UNIT, ENABLED_UNIT];

/// Whether a problem means that a service writes to a disk that is not replicated.
pub fn loses_writes(problem: &Problem) -> bool {
    [STRAY_UNIT, super::space::OUTSIDE].contains(&&*problem.short)
}

/// What the active node lacks. That prevents no failover.
pub fn cannot_restart(service: &str, why: &str) -> Problem {
    problem(Level::Weak, service, CANNOT_RESTART, format!("The service {CANNOT_RESTART}: {why}."), Vec::new())
}

pub fn problems() -> Vec<Problem> {
    let Some(cib) = super::cib() else { return Vec::new() };
    let own =
        Service::all(&cib).into_iter().filter(|service| service.replicas.iter().any(|node| is_local(node)));
    let of = |service: Service| {
        [
            shared_address(&service),
            expiring_certificate(&cib, &service),
            stray_unit(&cib, &service).or_else(|| stray_files(&service)),
        ]
    };
    parallel_map(own.collect(), of).into_iter().flatten().flatten().collect()
}

/// Such as a server that was given up for lost, and has started the service with its old data.
fn shared_address(service: &Service) -> Option<Problem> {
    let address = service.address?;
    let other = neighbours::format(neighbours::other_holder(address).ok()??);
    let text = format!(
        "The host with the MAC address {other} also has {address}, so clients may be using it instead. If it was assigned by mistake, remove it there. If servers were replaced, either host may be an old one, with old data; see the end of 'If most servers are lost' in nodes-reference.md."
    );
    Some(problem(Level::Bad, &service.name, SHARED_ADDRESS, text, Vec::new()))
}

fn expiring_certificate(cib: &Cib, service: &Service) -> Option<Problem> {
    let (name, settings) = (&service.name, service.definition(cib));
    let files = [(settings.tls_cert, "--tls-cert FILE --tls-key FILE"), (settings.tls_ca, "--tls-ca FILE")];
    let (reasons, options): (Vec<_>, Vec<_>) = files
        .into_iter()
        .filter_map(|(path, options)| {
            Some((format!("{}.", tls::check_dates(&path?, tls::RENEWAL_SECONDS).err()?), options))
        })
        .unzip();
    let remedy = vec![format!("palisade service set {name} {}", options.join(" "))];
    (!reasons.is_empty()).then(|| problem(Level::Weak, name, EXPIRING, reasons.join(" "), remedy))
}

/// Files that were written while the volume was not mounted here.
fn stray_files(service: &Service) -> Option<Problem> {
    let mount = service.mount.as_ref()?;
    let is_bare = || !filesystem::is_mount_point(mount.as_ref());
    // Pacemaker may mount or unmount it meanwhile.
    let has_files = is_bare() && std::fs::read_dir(mount).ok()?.next()?.is_ok() && is_bare();
    let text = format!(
        "The files in {mount} are on this node's own disk. They are not replicated, and a failover hides them."
    );
    let remedy = vec![format!("ls -lA {}   # then move them elsewhere", shell_word(mount))];
    has_files.then(|| problem(Level::Weak, &service.name, STRAY_FILES, text, remedy))
}

/// A unit that runs without its volume, or will after the next boot.
fn stray_unit(cib: &Cib, service: &Service) -> Option<Problem> {
    let unit =
        service.definition(cib).unit.or_else(|| (service.kind == "nfs").then(|| "nfs-server".to_owned()))?;
    let (unit, mount) = (format!("{unit}.service"), service.mount.as_ref()?);
    let shown =
        tool::run("systemctl", &["show", "--value", "--property=ActiveState,UnitFileState", "--", &unit])
            .ok()?;
    let is = |state| shown.lines().any(|line| line == state);
    let (level, short, verb) = if is("active") && !filesystem::is_mount_point(mount.as_ref()) {
        (Level::Bad, STRAY_UNIT, "stop")
    } else {
        is("enabled").then_some((Level::Weak, ENABLED_UNIT, "disable"))?
    };
    let text =
        format!("Only Pacemaker may start {unit}. Without the volume, it writes to this node's own {mount}.");
    Some(problem(level, &service.name, short, text, vec![format!("systemctl {verb} {}", shell_word(&unit))]))
}
