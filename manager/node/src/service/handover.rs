//! Hands a volume over to Pacemaker, and takes it back: the options in its file, and its start at boot.

use anyhow::{Result, anyhow, bail};
use palisade_ui::Errors;
use palisade_volume::config::edit::{self, Edit};
use palisade_volume::config::{self, is_local};

use super::unit_guard;
use crate::example::volume::{Volume, id};
use crate::example::{self, shell_word};
use crate::message::Task;
use crate::{tasks, tool};

/// A section, and an option in it with its value.
type Setting = (&'static str, &'static str, String);

/// The options that a service cannot do without.
fn required(volume: &Volume) -> Vec<Setting> {
    let handler = |name, program| ("handlers", name, format!("\"/usr/lib/palisade/{program}\""));
    let mut settings = vec![("options", "auto-promote", "no".to_owned())];
    if volume.has("options", "quorum", "off") {
        settings.push(("net", "fencing", "resource-and-stonith".to_owned()));
        settings.extend([
            handler("fence-peer", "crm-fence-peer.9.sh --require-confirmed-peer"),
            handler("unfence-peer", "crm-unfence-peer.9.sh"),
        ]);
    } else {
        // A Primary that waits for quorum cannot be stopped.
        settings.push(("options", "on-no-quorum", "io-error".to_owned()));
    }
    settings
}

/// The options that shorten a failover. The administrator's own values are kept.
fn advised(volume: &Volume, token_ms: u32) -> Vec<Setting> {
    let mut settings = Vec::new();
    // Replication notices a loss about as fast as Corosync, and tolerates the same delays.
    let seconds = token_ms.div_ceil(1000).clamp(1, 10);
    let timing = [
        ("ping-int", seconds),
        ("ping-timeout", token_ms.div_ceil(100).clamp(10, 100)),
        ("timeout", seconds * 10 - 1),
        ("connect-int", seconds),
    ];
    if !timing.iter().any(|(name, _)| volume.sets("net", name)) {
        settings.extend(timing.map(|(name, value)| ("net", name, value.to_string())));
    }
    // Otherwise Pacemaker learns of the loss only at the next monitor.
    if !volume.has("options", "quorum", "off") && !volume.has_handler("quorum-lost") {
        let score = shell_word(&format!("master-{}", id("drbd", &volume.resource)));
        settings.push(("handlers", "quorum-lost", format!("\"attrd_updater --delete --name {score}\"")));
    }
    settings
}

/// The required options that the volume lacks. Fails if its text sets one of them to another value.
fn missing(volume: &Volume, text: &str) -> Result<Vec<Setting>> {
    let name = &volume.resource;
    let mut settings = required(volume);
    settings.retain(|(section, option, value)| match *section {
        "handlers" => !volume.has_handler(option),
        _ => !volume.has(section, option, value),
    });
    if let Some((_, option, value)) =
        settings.iter().find(|(_, option, _)| edit::has_option(name, text, option))
    {
        bail!(
            "a service needs '{option} {value};', but '{name}' sets another value; change it on every node"
        );
    }
    Ok(settings)
}

fn additions(settings: &[Setting]) -> Vec<Edit> {
    let of = |section: &str| {
        let own = settings.iter().filter(|(of, ..)| *of == section);
        let statements: Vec<String> = own.map(|(_, option, value)| format!("{option} {value};")).collect();
        (!statements.is_empty()).then(|| Edit::AddServiceOptions {
            section: section.to_owned(),
            statements: statements.join(" "),
        })
    };
    ["handlers", "net", "options"].into_iter().filter_map(of).collect()
}

/// The file of a volume with the options for a service.
pub fn edited(volume: &Volume, text: &str, token_ms: u32) -> Result<String> {
    let settings = [missing(volume, text)?, advised(volume, token_ms)].concat();
    edit::apply(&volume.resource, text, &additions(&settings))
}

/// The edits that replace quorum with fencing. With quorum, a service of two nodes would stop when either fails.
pub fn for_two_nodes(name: &str, text: &str) -> Result<Vec<Edit>> {
    let mut edits = vec![
        Edit::set("options", "quorum", "off"),
        Edit::Set { section: "options".to_owned(), option: "on-no-quorum".to_owned(), value: None },
    ];
    let text = edit::apply(name, text, &edits)?;
    edits.extend(additions(&missing(&Volume::of_text(name, edit::section(name, &text)?)?, &text)?));
    Ok(edits)
}

/// Fails for each option that a service needs, and that a change of its volume would take away.
pub fn check_options_kept(before: &Volume, after: &Volume) -> Result<()> {
    let quorum = ("options", "quorum", "majority".to_owned());
    let needed =
        required(before).into_iter().chain(before.has("options", "quorum", "majority").then_some(quorum));
    let lost = needed.filter(|(section, option, value)| match *section {
        "handlers" => before.has_handler(option) && !after.has_handler(option),
        _ => before.has(section, option, value) && !after.has(section, option, value),
    });
    lost.map(|(_, option, value)| anyhow!("the service '{}' needs '{option} {value};'", before.resource))
        .collect::<Errors>()
        .check()
}

pub fn hand_over(name: &str, token_ms: u32) -> Result<()> {
    let volume = example::configured(name, None)?;
    let text = edited(&volume, &tasks::file(name)?.1, token_ms)?;
    tasks::execute(Task::Adjust { name: name.to_owned(), text })?;
    // An asynchronous replica is not in the cluster, and still starts at boot.
    if volume.nodes.iter().any(|node| is_local(&node.name)) {
        tool::systemctl("disable", name)
    } else {
        Ok(())
    }
}

pub fn take_back(name: &str) -> Result<()> {
    // An interrupted command may not have come as far as the volume.
    if config::configuration()?.is_none_or(|config| config.resource(name).is_none()) {
        return Ok(());
    }
    let text = edit::without_service_options(name, &tasks::file(name)?.1)?;
    tool::systemctl("enable", name)?;
    tasks::execute(Task::Adjust { name: name.to_owned(), text })
}

/// Removes the drop-ins of `ocf:palisade:systemd` and of [`unit_guard`].
pub fn release_unit(unit: &str) -> Result<()> {
    let unit = example::params::unit_name(unit)?;
    unit_guard::remove(&unit)?;
    palisade_os::file::remove(
        format!("/run/systemd/system/{unit}.service.d/zz-palisade-agent.conf").as_ref(),
    )?;
    tool::run("systemctl", &["daemon-reload"]).map(drop)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn handed_over(sections: &str) -> Result<String> {
        let hosts = (0..3).map(|id| format!("on n{id} {{ node-id {id}; address 10.0.0.{id}:7790; }}\n"));
        let text = format!(
            "resource db {{\n{sections}\ndevice minor 0; disk /dev/a; meta-disk internal;\n{}connection-mesh {{ hosts n0 n1 n2; }}\n}}",
            hosts.collect::<String>()
        );
        edited(&Volume::of_text("db", &text)?, &text, 1000)
    }

    #[test]
    fn the_administrators_values_stay_or_are_named() {
        let text = handed_over("options { quorum majority; } net { ping-int 7; }").unwrap();
        assert!(
            text.contains("auto-promote no; on-no-quorum io-error;") && text.contains("master-drbd_db"),
            "{text}"
        );
        assert!(!text.contains("ping-timeout"), "{text}");
        assert_eq!(edited(&Volume::of_text("db", &text).unwrap(), &text, 3000).unwrap(), text);
        let refused = handed_over("options { auto-promote yes; }").unwrap_err();
        assert!(refused.to_string().contains("'auto-promote no;'"));
    }

    #[test]
    fn without_quorum_the_peer_is_fenced() {
        let text = handed_over("").unwrap();
        assert!(
            text.contains("fencing resource-and-stonith; ping-int 1;") && text.contains("crm-unfence-peer"),
            "{text}"
        );
    }
}
