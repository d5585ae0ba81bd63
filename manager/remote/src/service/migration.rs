//! Moves a guest while it runs. Pacemaker promotes the target as a second Primary, migrates the guest, and demotes the source.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use palisade_node::example::volume::{Volume, id};
use palisade_node::message::Task;
use palisade_node::service as local;
use palisade_node::service::in_cluster::Service;
use palisade_node::service::migration::TRANSPORT;
use palisade_pacemaker::cib::xml::Element;
use palisade_pacemaker::status::Status;
use palisade_ui::notice;
use palisade_volume::config::edit;

use crate::nodes::Node;
use crate::pacemaker::Pacemaker;
use crate::service::Control;
use crate::service::hold::{self, Hold};

/// Longer than a promotion and a migration can take: Pacemaker restarts a guest whose migration is no longer allowed.
const HOLD_LIFETIME: Duration = Duration::from_secs(900);

/// Whether a service can move live. Fails if it is meant to, but libvirt cannot reach the target.
pub fn is_possible(pacemaker: Pacemaker<'_>, service: &Service, active: &Node, to: &str) -> Result<bool> {
    let name = &service.name;
    if service.members != [id("guest", name)] {
        return Ok(false);
    }
    let (_, text): (String, String) = active.request(&Task::ReadConfig { name: name.clone() })?;
    let volume = Volume::of_text(name, edit::section(name, &text)?)?;
    if !volume.has("net", "allow-two-primaries", "yes") || !volume.has("options", "quorum", "majority") {
        return Ok(false);
    }
    let cib = pacemaker.cib()?;
    let Some(transport) = service.parameter(&cib, TRANSPORT) else {
        notice(&format!(
            "the guest boots again; to move it live in future, run 'palisade service convert {name}'"
        ));
        return Ok(false);
    };
    // With these, the agent connects in the administrator's own way.
    if ["remoteuri", "migration_user"].iter().all(|own| service.parameter(&cib, own).is_none()) {
        let uri = format!("qemu+{transport}://{to}/system");
        active.request::<()>(&Task::Service(local::Task::CheckLibvirt(uri))).with_context(|| {
            format!("cannot migrate '{name}' live ('palisade service move --cold' boots it again instead)")
        })?;
    }
    Ok(true)
}

pub fn migrate(pacemaker: Pacemaker<'_>, service: &Service, before: &Status, to: &str) -> Result<()> {
    let primaries = |status: &Status| -> Vec<String> {
        let promoted = status
            .active(&service.replica)
            .filter(|one| matches!(&*one.role, "Promoted" | "Master" | "Demoting"));
        promoted.filter_map(|one| one.node.clone()).collect()
    };
    let hold =
        Hold::new(pacemaker, service, ("allow-migrate", "true"), Some(("promoted-max", "2")), HOLD_LIFETIME);
    // They expire before the hold, since alone they would move the guest with a restart.
    let prefer = |resource, role| hold::preference(resource, role, to, HOLD_LIFETIME * 3 / 4);
    hold.during(vec![prefer(&service.clone, Some("Promoted"))?], || {
        service.wait(pacemaker, before, &format!("become Primary on {to}"), |status| {
            primaries(status).iter().any(|node| node == to).then_some(())
        })?;
        notice(&format!("migrating {} to {to}", service.name));
        pacemaker.merge("constraints", prefer(&service.group, None)?.to_xml())?;
        service.wait(pacemaker, before, &format!("migrate to {to}"), |status| {
            let is_single = service.members.iter().all(|id| status.active(id).count() == 1);
            (is_single && service.runs_on(status) == Some(to) && has_left(pacemaker, service, to))
                .then_some(())
        })
    })?;
    let left = service.wait(pacemaker, before, "return to one Primary", |status| {
        Some(primaries(status)).filter(|all| all.len() == 1)
    })?;
    ensure!(
        left == [to],
        "'{}' does not stay on {to}; see 'crm_resource -a -r {}'",
        service.name,
        service.group
    );
    Ok(())
}

/// A migration is complete when the source has run its stop, which the status does not show.
fn has_left(pacemaker: Pacemaker<'_>, service: &Service, to: &str) -> bool {
    pacemaker.cib().is_ok_and(|cib| {
        let states = cib.root().named("status").flat_map(|status| &status.children);
        let mut others = states.filter(|state| state.get("uname") != Some(to)).flat_map(Element::walk);
        let last = format!("{}_last_0", id("guest", &service.name));
        !others.any(|op| op.id() == Some(&last) && op.get("operation") == Some("migrate_to"))
    })
}
