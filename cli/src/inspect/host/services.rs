//! What will harm a service later, although it would fail over now.

use palisade_pacemaker::cib::Cib;

use crate::inspect::problem::{Level, Problem, problem};
use crate::manage::example::shell_word;
use crate::manage::remote::node::{filesystem, tool};
use crate::manage::remote::nodes::is_local;
use crate::manage::service::{Service, tls};

const RENEWAL_SECONDS: u64 = 14 * 24 * 3600;

pub fn problems() -> Vec<Problem> {
    let Some(cib) = super::cib() else { return Vec::new() };
    let own =
        Service::all(&cib).into_iter().filter(|service| service.replicas.iter().any(|node| is_local(node)));
    own.flat_map(|service| [expiring_certificate(&cib, &service), stray_unit(&cib, &service)])
        .flatten()
        .collect()
}

fn expiring_certificate(cib: &Cib, service: &Service) -> Option<Problem> {
    let (name, settings) = (&service.name, service.definition(cib));
    let why = settings
        .tls_cert
        .iter()
        .chain(&settings.tls_ca)
        .find_map(|path| tls::check_dates(path, RENEWAL_SECONDS).err())?;
    let remedy = vec![format!("palisade service set {name} --tls-cert FILE --tls-key FILE")];
    Some(problem(Level::Weak, name, "certificate needs renewal", format!("{why}."), remedy))
}

/// A unit that runs without its volume, or will after the next boot.
fn stray_unit(cib: &Cib, service: &Service) -> Option<Problem> {
    let (unit, mount) = (format!("{}.service", service.definition(cib).unit?), service.mount.as_ref()?);
    let shown =
        tool::run("systemctl", &["show", "--value", "--property=ActiveState,UnitFileState", "--", &unit])
            .ok()?;
    let is = |state| shown.lines().any(|line| line == state);
    let (short, verb) = if is("active") && !filesystem::is_mount_point(mount.as_ref()) {
        ("unit runs without its volume", "stop")
    } else {
        is("enabled").then_some(("unit is enabled", "disable"))?
    };
    let text =
        format!("Only Pacemaker may start {unit}. Without the volume, it writes to this node's own {mount}.");
    Some(problem(
        Level::Weak,
        &service.name,
        short,
        text,
        vec![format!("systemctl {verb} {}", shell_word(&unit))],
    ))
}
