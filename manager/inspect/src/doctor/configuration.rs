//! The configuration: what `palisade config lint` finds, and the resources that are for this host.

use palisade_api::call;
use palisade_conf::lint::{Severity, Spot};
use palisade_conf::view::HostView;
use palisade_conf::{Config, FileSource, HostIdentity, Resource};
use palisade_node::manager;
use palisade_record::volume::Volume;
use palisade_volume::config::{is_local, this_host};

use super::report::Finding;
use crate::lint;

const AREA: &str = "configuration";
const CREATE: &str = "copy the file from another node, or run 'palisade volume create'";

/// What the other looks ask about.
pub struct Setup {
    pub host: HostIdentity,
    /// The file; empty if there is none.
    pub file: String,
    /// The resources of this host, as it sees them.
    pub views: Vec<HostView>,
}

/// Reads the file that drbdadm reads, or another one.
pub fn look(file: Option<&str>, findings: &mut Vec<Finding>) -> Setup {
    if let Err(e) = palisade_control::Settings::load() {
        findings.push(Finding::error(AREA, "", format!("cannot start any resource: {e}")));
    }
    let host = this_host();
    let Some(file) = file.map(str::to_owned).or_else(|| palisade_conf::default_file("/etc", &FileSource))
    else {
        findings.push(without_resources("/etc/drbd.conf not found."));
        return Setup { host, file: String::new(), views: Vec::new() };
    };
    let report = lint::of_this_host(&file);
    for found in &report.findings {
        let place = found
            .place
            .as_ref()
            .map_or_else(|| file.clone(), |Spot { file, line, .. }| format!("{file}:{line}"));
        let finding = Finding::new(AREA, Some(found.rule.severity), &place, found.message.clone());
        findings.push(finding.remedy(found.help.clone()));
    }
    let Ok(config) = Config::load(&file, &FileSource) else {
        return Setup { host, file, views: Vec::new() };
    };
    let views = views(&config, &host, findings);
    let serious = report.findings.iter().any(|found| found.rule.severity == Severity::Error);
    if !serious && !views.is_empty() {
        findings.push(Finding::good(
            AREA,
            "",
            format!("{file} defines {} for this host.", count(views.len())),
        ));
    }
    Setup { host, file, views }
}

/// A member of a group may have no volume, if the record gives it none.
fn without_resources(cause: &str) -> Finding {
    let is_spare =
        |volumes: Vec<Volume>| !volumes.iter().flat_map(|one| &one.nodes).any(|node| is_local(node));
    if manager::known_members().len() > 1 && manager::peek(&call::known_volumes()).is_ok_and(is_spare) {
        return Finding::good(AREA, "", "this member of the group has no volume.");
    }
    // A removed node has discarded its record, and is a group of one.
    let was_member = manager::is_set_up() && manager::known_members().len() == 1;
    let rejoin = "if this node was removed or replaced, run 'palisade node add' on a member; otherwise 'palisade volume create'";
    Finding::error(AREA, "", cause).remedy(if was_member { rejoin } else { CREATE })
}

fn count(resources: usize) -> String {
    format!("{resources} resource{}", if resources == 1 { "" } else { "s" })
}

/// The resources of this host. It is a finding if there is none: the usual cause is a host name that the file does not
/// know.
fn views(config: &Config, host: &HostIdentity, findings: &mut Vec<Finding>) -> Vec<HostView> {
    let views: Vec<HostView> =
        config.resources().iter().filter_map(|resource| resource.view_as(host).ok()).collect();
    if views.is_empty() {
        let mut names: Vec<String> = config.resources().iter().flat_map(hosts).collect();
        names.sort_unstable();
        names.dedup();
        findings.push(if names.is_empty() {
            without_resources(&format!("{} defines no resources.", config.file()))
        } else {
            let names = names.join(", ");
            let text = format!(
                "no resource is configured for this host ('{}'). Hosts in the configuration: {names}.",
                host.name
            );
            let remedy = "hostnamectl set-hostname NAME   # or add this host to an 'on' section";
            Finding::error("names", "", text).remedy(remedy)
        });
    }
    views
}

fn hosts(resource: &Resource) -> impl Iterator<Item = String> {
    resource
        .body
        .hosts
        .iter()
        .flat_map(|host| host.names().iter().map(ToString::to_string).collect::<Vec<_>>())
}
