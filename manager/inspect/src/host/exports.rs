//! Exports and guests whose settings in Pacemaker can lose data or a node. It only prints the fix, because that restarts them.

use std::path::Path;

use palisade_conf::HostView;
use palisade_node::cib::primitives;
use palisade_node::example::{shell_word, volume};
use palisade_node::service::requirements::{NO_TGTD, tgtd_runs};
use palisade_pacemaker::cib::Cib;
use palisade_pacemaker::cib::xml::Element;

use crate::problem::{Level, Problem, problem};

/// The length to which the agent cuts its default `scsi_id`, the ID of the resource.
const DEFAULT_SCSI_ID_BYTES: usize = 24;

/// The options with which qemu-nbd flushes each write before it replies.
const NBD_WRITE_THROUGH: [&str; 2] = ["--cache=directsync", "--cache=writethrough"];

/// Only the nodes with a disk report them, because only those run the exports.
pub fn problems(views: &[HostView]) -> Vec<Problem> {
    let Some(cib) = super::cib() else { return Vec::new() };
    let of = |view: &HostView| {
        let devices: Vec<&str> = view.volumes.iter().map(|volume| volume.device.as_str()).collect();
        of_resource(&cib, &view.resource, &devices)
    };
    views.iter().filter(|view| view.volumes.iter().any(|volume| volume.disk.is_some())).flat_map(of).collect()
}

fn of_resource(cib: &Cib, name: &str, devices: &[&str]) -> Vec<Problem> {
    let (group, links) =
        (cib.resource(&volume::id("service", name)), Path::new("/dev/drbd/by-res").join(name));
    let uses_it = |primitive: &&Element| {
        let is_device = |path| devices.contains(&path) || Path::new(path).starts_with(&links);
        group.is_some_and(|group| group.named("primitive").any(|member| member.id() == primitive.id()))
            || cib.parameter(primitive, "path").is_some_and(is_device)
    };
    let checks = [write_cache, shared_wwid, blockable_stop, stopped_tgtd, ignored_flushes];
    primitives(cib)
        .filter(uses_it)
        .flat_map(|one| checks.map(|check| check(cib, name, one)))
        .flatten()
        .collect()
}

fn write_cache(cib: &Cib, name: &str, export: &Element) -> Option<Problem> {
    let (id, (parameter, value)) = (export.id()?, missing_write_through(cib, export)?);
    let text = format!(
        "{id} acknowledges writes that are only in a volatile cache. A power cut can lose them, and the client gets no \
         error. The fix restarts the export; clients wait as during a move."
    );
    let remedy = vec![set_parameter(id, parameter, &shell_word(&value))];
    Some(problem(Level::Weak, name, "export can lose writes", text, remedy))
}

/// The parameter and the value that an export needs in order not to cache writes, unless it has them.
fn missing_write_through(cib: &Cib, export: &Element) -> Option<(&'static str, String)> {
    let parameter = |name| cib.parameter(export, name).unwrap_or_default();
    match export.get("type")? {
        "iSCSILogicalUnit" if is_tgt_unit(cib, export) => {
            let is_cached =
                matches!(parameter("tgt_bstype"), "" | "rdwr") && parameter("tgt_bsoflags").is_empty();
            is_cached.then(|| ("tgt_bsoflags", "sync".to_owned()))
        }
        "iSCSILogicalUnit" => (parameter("liot_bstype") == "fileio"
            && parameter("path").starts_with("/dev/"))
        .then(|| ("liot_bstype", "block".to_owned())),
        "exportfs" => {
            let options = parameter("options").split(',');
            let fixed: Vec<&str> = options.map(|one| if one == "async" { "sync" } else { one }).collect();
            Some(("options", fixed.join(","))).filter(|(name, fixed)| fixed != parameter(name))
        }
        "anything" if parameter("binfile").ends_with("qemu-nbd") => {
            let options = parameter("cmdline_options").replace("--cache ", "--cache=");
            let others = options
                .split(' ')
                .filter(|word| !word.starts_with("--cache=") && !["--nocache", "-n"].contains(word));
            let fixed: Vec<&str> = std::iter::once("--cache=directsync").chain(others).collect();
            let is_cached = !options.split(' ').any(|word| NBD_WRITE_THROUGH.contains(&word));
            is_cached.then(|| ("cmdline_options", fixed.join(" ")))
        }
        _ => None,
    }
}

fn blockable_stop(cib: &Cib, name: &str, target: &Element) -> Option<Problem> {
    let is_packaged =
        target.get("type") == Some("iSCSITarget") && target.get("provider") == Some("heartbeat");
    let id = target.id().filter(|_| is_packaged && uses_tgt(cib, target))?;
    let text = format!(
        "{id} cannot stop while an initiator is logged in through another address of the node, and Pacemaker then fences \
         the node. Upgrade all nodes before the fix. It restarts the export; clients wait as during a move."
    );
    let remedy =
        vec![format!(r#"cibadmin --modify --xml-text '<primitive id="{id}" provider="palisade"/>'"#)];
    Some(problem(Level::Weak, name, "an initiator can block a move", text, remedy))
}

fn stopped_tgtd(cib: &Cib, name: &str, target: &Element) -> Option<Problem> {
    let id = target.id().filter(|_| target.get("type") == Some("iSCSITarget") && uses_tgt(cib, target))?;

    let text = format!("{id} cannot start on this node, because {NO_TGTD}.");
    (!tgtd_runs())
        .then(|| problem(Level::Weak, name, NO_TGTD, text, vec!["systemctl enable --now tgt".to_owned()]))
}

fn is_tgt_unit(cib: &Cib, primitive: &Element) -> bool {
    primitive.get("type") == Some("iSCSILogicalUnit") && uses_tgt(cib, primitive)
}

/// Without the parameter, the agents prefer tgt to LIO.
fn uses_tgt(cib: &Cib, primitive: &Element) -> bool {
    let is_installed = || palisade_os::program::find("tgtadm").is_ok();
    cib.parameter(primitive, "implementation").map_or_else(is_installed, |name| name == "tgt")
}

/// The part of a WWID that tgt derives from `scsi_id`: it reads that as a hexadecimal number, with 0 for other characters.
fn tgt_wwid(cib: &Cib, unit: &Element) -> Option<u128> {
    let id = unit.id().filter(|_| is_tgt_unit(cib, unit))?;
    let scsi_id = cib.parameter(unit, "scsi_id").or(id.get(..DEFAULT_SCSI_ID_BYTES)).unwrap_or(id);
    Some(scsi_id.chars().fold(0, |wwid, c| wwid << 4 | u128::from(c.to_digit(16).unwrap_or(0))))
}

/// Of two disks with one WWID, the first in the CIB keeps it. Two units of one device are real paths.
fn shared_wwid(cib: &Cib, name: &str, unit: &Element) -> Option<Problem> {
    let (id, wwid) = (unit.id()?, tgt_wwid(cib, unit)?);
    let is_twin = |other: &&Element| {
        tgt_wwid(cib, other) == Some(wwid) && cib.parameter(other, "path") != cib.parameter(unit, "path")
    };
    let twin = primitives(cib).take_while(|other| other.id() != Some(id)).find(is_twin)?.id()?;
    let text = format!(
        "{id} has the same WWID as {twin}. An initiator that uses both can take them for one disk, and write to the wrong \
         one. Log out the initiators of {id} before the fix: it changes the disk's name in /dev/disk/by-id."
    );
    let remedy = vec![set_parameter(id, "scsi_id", "$(od -An -N8 -tx8 /dev/urandom | tr -d ' ')")];
    Some(problem(Level::Weak, name, "duplicate iSCSI WWID", text, remedy))
}

fn ignored_flushes(cib: &Cib, name: &str, guest: &Element) -> Option<Problem> {
    let file = cib.parameter(guest, "config").filter(|_| guest.get("type") == Some("VirtualDomain"))?;
    let (id, domain) = (guest.id()?, Element::parse(&std::fs::read_to_string(file).ok()?).ok()?);
    let attribute = |disk: &Element, child, name| disk.child(child)?.get(name).map(str::to_owned);
    domain.walk().find(|disk| {
        attribute(disk, "driver", "cache").is_some_and(|cache| cache == "unsafe")
            && attribute(disk, "source", "dev").is_some_and(|device| device.starts_with("/dev/drbd"))
    })?;
    let text = format!(
        "{id} has a disk with cache='unsafe', so a failover loses writes that the guest has flushed."
    );
    let remedy = vec![
        format!(
            r#"sed -i "s/cache=.unsafe./cache='none'/" {}   # on each node with a copy"#,
            shell_word(file)
        ),
        format!("crm_resource --resource {id} --restart"),
    ];
    Some(problem(Level::Weak, name, "guest can lose writes", text, remedy))
}

/// `value` is shell syntax.
fn set_parameter(id: &str, name: &str, value: &str) -> String {
    format!("crm_resource --resource {id} --set-parameter {name} --parameter-value={value}")
}

#[cfg(test)]
mod tests {
    use super::*;
    use palisade_node::tool;

    fn primitive(id: &str, agent: &str, parameters: &[(&str, &str)]) -> Element {
        let pair = |(name, value): &(&str, &str)| Element::new("nvpair", &[("name", name), ("value", value)]);
        let set = Element::new("instance_attributes", &[]).with(parameters.iter().map(pair).collect());
        Element::new("primitive", &[("id", id), ("type", agent)]).with(vec![set])
    }

    /// The first command of each problem of r0, whose device is /dev/drbd0.
    fn remedies(group: &str, members: Vec<Element>) -> Vec<String> {
        let group = Element::new("group", &[("id", group)]).with(members).to_xml();
        let cib = format!(
            r#"<cib epoch="1" num_updates="0" admin_epoch="0"><configuration><resources>{group}</resources></configuration></cib>"#
        );
        let problems = of_resource(&Cib::parse(&cib).unwrap(), "r0", &["/dev/drbd0"]);
        problems.into_iter().map(|problem| problem.remedy[0].clone()).collect()
    }

    #[test]
    fn each_write_cache_is_reported_with_a_value_that_clears_the_warning() {
        let (lun, qemu) = ("iSCSILogicalUnit", ("binfile", "/usr/bin/qemu-nbd"));
        for (agent, fixed, name, bad, good) in [
            (lun, ("implementation", "tgt"), "tgt_bsoflags", "", "sync"),
            (lun, ("implementation", "lio-t"), "liot_bstype", "fileio", "block"),
            ("exportfs", ("fsid", "1"), "options", "rw,async", "rw,sync"),
            ("anything", qemu, "cmdline_options", "-t --cache unsafe /d", "--cache=directsync -t /d"),
            ("anything", qemu, "cmdline_options", "/d", "--cache=directsync /d"),
            ("anything", qemu, "cmdline_options", "-n /d", "--cache=directsync /d"),
        ] {
            let export = |value| vec![primitive("x", agent, &[fixed, ("path", "/dev/vg/lv"), (name, value)])];
            assert_eq!(remedies("service_r0", export(bad)), [set_parameter("x", name, &shell_word(good))]);
            assert_eq!(remedies("service_r0", export(good)), [""; 0]);
            assert_eq!(remedies("unrelated", export(bad)), [""; 0]);
        }
    }

    /// The pairs are as tgt 1.0.85 reports them in VPD page 0x83.
    #[test]
    fn names_that_differ_in_no_hexadecimal_digit_share_a_wwid() {
        let unit = |id, path| {
            let parameters = [("implementation", "tgt"), ("tgt_bsoflags", "direct"), ("path", path)];
            primitive(id, "iSCSILogicalUnit", &parameters)
        };
        for (first, second, count) in
            [("lun_vms", "lun_iso", 1), ("lun_san", "lun_nas", 1), ("lun_san", "lun_data", 0)]
        {
            let units = vec![unit(first, "/dev/drbd1"), unit(second, "/dev/drbd/by-res/r0/0")];
            assert_eq!(remedies("mine", units).len(), count, "{first} {second}");
        }
    }

    #[test]
    fn the_command_for_a_guest_that_ignores_flushes_works() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let domain = r#"<domain><disk><driver cache="unsafe"/><source dev="/dev/drbd0"/></disk></domain>"#;
        std::fs::write(&file, domain).unwrap();
        let guest = primitive("vm", "VirtualDomain", &[("config", file.path().to_str().unwrap())]);
        let command = remedies("service_r0", vec![guest.clone()]).remove(0);
        tool::run("sh", &["-c", &command]).unwrap();
        assert_eq!(remedies("service_r0", vec![guest]), [""; 0]);
    }
}
