//! Rules that look at this host: handler programs, disks, permissions, links.

use super::resources::{ExpandedResource, word_place};
use super::rules;
use super::{FileFact, Finding, Lint};
use crate::model::{Config, HostKind, MetaDisk};
use crate::options;

/// Scripts for 8.4, and what does the same for 9.
const OLD_SCRIPTS: &[(&str, &str)] =
    &[("crm-fence-peer.sh", "crm-fence-peer.9.sh"), ("crm-unfence-peer.sh", "crm-unfence-peer.9.sh")];

pub(super) fn check(config: &Config, lint: &mut Lint<'_>) {
    for seen in ExpandedResource::all(config) {
        handlers(&seen, lint);
        disks(&seen, lint);
        certificates(&seen, lint);
    }
    links(config, lint);
}

/// Words of a handler's text, as far as they can be told without a shell.
fn shell_words(text: &str) -> Vec<&str> {
    text.split(|c: char| c.is_whitespace() || matches!(c, ';' | '&' | '|' | '(' | ')' | '\'' | '"'))
        .filter(|word| !word.is_empty())
        .collect()
}

fn handlers(seen: &ExpandedResource<'_>, lint: &mut Lint<'_>) {
    for option in &seen.body.handlers.deduplicated() {
        let (name, words) = (option.name(), shell_words(option.value()));
        for word in words.iter().filter(|word| word.starts_with('/')) {
            let is_program = words.first() == Some(word) || word.ends_with(".sh");
            if is_program && matches!(lint.facts.file(word), FileFact::Missing | FileFact::NotMounted) {
                let help = match name {
                    "fence-peer" => {
                        "install it, or use crm-fence-peer.9.sh, which comes with Palisade".to_owned()
                    }
                    _ => "install it, or remove the handler".to_owned(),
                };
                seen.add(
                    lint,
                    rules::HANDLER_MISSING,
                    name,
                    &format!("handler '{name}': {word} does not exist"),
                    &help,
                );
            }
        }
        for (old, new) in OLD_SCRIPTS {
            if words.iter().any(|word| word.rsplit('/').next() == Some(old)) {
                let message = format!("handler '{name}': {old} is for DRBD 8.4");
                seen.add(lint, rules::HANDLER_GENERATION, name, &message, &format!("use {new}"));
            }
        }
        let commands = lint.facts.drbdadm_commands();
        let called = words
            .windows(2)
            .filter(|pair| pair.first().and_then(|w| w.rsplit('/').next()) == Some("drbdadm"));
        for command in called.filter_map(|pair| pair.get(1)) {
            if !commands.is_empty() && !command.starts_with(['-', '$']) && !commands.contains(command) {
                let help = options::closest(command, commands.iter().copied());
                let help = help.map_or_else(String::new, |right| format!("did you mean '{right}'?"));
                let message = format!("handler '{name}': unknown drbdadm command '{command}'");
                seen.add(lint, rules::HANDLER_COMMAND, name, &message, &help);
            }
        }
    }
}

/// Bytes of internal metadata of version 09: superblock, activity log, and for each peer one bit per 4 KiB.
fn metadata_bytes(disk: u64, peers: u64) -> u64 {
    const FIXED: u64 = 72 * 512;
    const BYTES_PER_WORD: u64 = 64 * 4096;
    FIXED + disk.div_ceil(BYTES_PER_WORD) * 8 * peers
}

fn disks(seen: &ExpandedResource<'_>, lint: &mut Lint<'_>) {
    const SLOT: u64 = 128 << 20;
    const DATA_MIN: u64 = 4096;
    let facts = lint.facts;
    let Some(me) = facts.host() else { return };
    let peers = u64::try_from(seen.body.hosts.len().saturating_sub(1)).unwrap_or(1).max(1);
    for host in seen.body.hosts.iter().filter(|host| host.kind.is_for(me)) {
        if matches!(host.kind, HostKind::Stacked { .. }) {
            continue;
        }
        for volume in host.volumes.iter().filter(|volume| !volume.is_diskless()) {
            let Some(disk) = &volume.disk else { continue };
            let place = word_place(lint, &seen.resource.name, disk);
            let mut add = |rule, message, help: &str| {
                lint.add(Finding::anywhere(rule, place.as_ref(), message).help(help.to_owned()));
            };
            let (size, needed) = match &volume.meta_disk {
                Some(MetaDisk::Indexed { device, index }) => {
                    (facts.disk_bytes(device), SLOT.saturating_mul(u64::from(*index) + 1))
                }
                Some(MetaDisk::Flexible(device)) => {
                    let data = facts.disk_bytes(disk);
                    (facts.disk_bytes(device), data.map_or(0, |data| metadata_bytes(data, peers)))
                }
                _ => {
                    let size = facts.disk_bytes(disk);
                    (size, size.map_or(0, |size| metadata_bytes(size, peers) + DATA_MIN))
                }
            };
            let found = facts.file(disk);
            if matches!(found, FileFact::Missing | FileFact::NotMounted) {
                let message = format!("{disk} does not exist on this host");
                let help = match found {
                    FileFact::NotMounted => "mount its file system",
                    _ => "create it, or correct the path",
                };
                add(rules::DISK_MISSING, message, help);
            } else if let Some(size) = size.filter(|size| *size < needed) {
                let message = format!("device is too small for the metadata: {size} bytes, need {needed}");
                add(
                    rules::DISK_TOO_SMALL,
                    message,
                    "use a larger device, or put the metadata on another one",
                );
            }
            if facts.lvm_scans(disk) == Some(true) {
                let message = format!("LVM scans the backing device {disk}");
                let help = "reject it in 'global_filter' of lvm.conf, and accept /dev/drbd*";
                add(rules::LVM_SEES_BACKING, message, help);
            }
        }
    }
}

/// The files and keys that encrypted connections need on this host.
fn certificates(seen: &ExpandedResource<'_>, lint: &mut Lint<'_>) {
    let Some(me) = lint.facts.host() else { return };
    let Some(host) = seen.body.hosts.iter().find(|host| host.kind.is_for(me)) else { return };
    if seen.net_is("tls", &["yes"]).is_none() {
        return;
    }
    let name = host.names().join("_");
    for found in lint.facts.tls(&name, &|option| seen.net_value(option)) {
        // The name that counts is the one in the peer's file. Another site often has a file of its own.
        if found.is_about_name && lint.facts.runs_encrypted(&seen.resource.name) {
            continue;
        }
        if found.is_about_name && matches!(host.kind, HostKind::Stacked { .. }) {
            let text = format!("if the remote site refers to this site as {name}, {}", found.text);
            seen.add(lint, rules::TLS_NAME, "tls", &text, &found.mend);
            continue;
        }
        let rule = if found.is_error { rules::TLS_CERTIFICATE } else { rules::TLS_EXPIRES };
        seen.add(lint, rule, "tls", &found.text, &found.mend);
    }
}

/// `/dev/drbd/by-res/mysql0` for `/dev/drbd/by-res/mysql/0`.
fn links(config: &Config, lint: &mut Lint<'_>) {
    const FOLDER: &str = "/dev/drbd/by-res/";
    let mut found = Vec::new();
    lint.tree.each(&mut |statement| {
        for word in &statement.words {
            for path in shell_words(&word.text) {
                let Some(link) = path.strip_prefix(FOLDER) else { continue };
                let name = link.split('/').next().unwrap_or_default();
                if config.resource(name).is_some() {
                    continue;
                }
                let bare = name.trim_end_matches(|c: char| c.is_ascii_digit());
                let right = config.resource(bare).filter(|_| bare != name && !link.contains('/'));
                let help = match right {
                    Some(_) => format!(
                        "did you mean '{FOLDER}{bare}/{}'?",
                        name.strip_prefix(bare).unwrap_or_default()
                    ),
                    None => "use the name of a configured resource".to_owned(),
                };
                let message = format!("no resource creates the symlink {path}");
                found.push(Finding::new(rules::BY_RES_PATH, &word.place, message).help(help));
            }
        }
    });
    found.into_iter().for_each(|finding| lint.add(finding));
}

/// Secrets in files that others may read.
pub(super) fn check_files(lint: &mut Lint<'_>) {
    const OTHERS_READ: u32 = 0o004;
    let mut found = Vec::new();
    lint.tree.each(&mut |statement| {
        let (Some(word), Some(file)) = (statement.words.first(), lint.tree.files.get(statement.place.file))
        else {
            return;
        };
        if word.text != "shared-secret" || statement.words.len() < 2 {
            return;
        }
        if let FileFact::Found { mode } = lint.facts.file(&file.name.given)
            && mode & OTHERS_READ != 0
        {
            let message =
                format!("{} has mode {:04o} and contains a shared secret", file.name.given, mode & 0o7777);
            let help = format!("chmod 0640 {}", file.name.given);
            found.push(Finding::new(rules::SECRET_READABLE, &word.place, message).help(help));
        }
    });
    found.into_iter().for_each(|finding| lint.add(finding));
}
