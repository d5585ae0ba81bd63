//! Reads a definition, checks what needs no node, and gives each value the spelling that the nodes report.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};
use palisade_conf::text;
use palisade_node::backup::repository::parse_location;
use palisade_node::example::params::{self, Address};
use palisade_node::options;
use palisade_plan::definition::{Definition, Service, Volume};
use palisade_ui::Errors;
use palisade_volume::config::layout::{PEERS_MAX, check_volume_name};
use palisade_volume::config::network::Network;

use crate::service;

pub const FILE_BYTES_MAX: u64 = 1 << 20;

/// Returns the definition, and its text.
pub fn read(path: &Path) -> Result<(Definition, String)> {
    let (origin, text) = if path == Path::new("-") {
        ("standard input".to_owned(), standard_input())
    } else {
        (path.display().to_string(), text::read_text(path, FILE_BYTES_MAX).map_err(Into::into))
    };
    let (definition, text) = text.and_then(|text| Ok((Definition::parse(&text)?, text))).context(origin)?;
    Ok((checked(definition)?, text))
}

/// Without a timeout, because `palisade config export` may be waiting for a node.
fn standard_input() -> Result<String> {
    let bytes = palisade_ui::input(FILE_BYTES_MAX + 1)?;
    ensure!(bytes.len() as u64 <= FILE_BYTES_MAX, "file is larger than {FILE_BYTES_MAX} bytes");
    Ok(text::decode(&bytes)?)
}

pub fn checked(mut definition: Definition) -> Result<Definition> {
    let mut reasons = Errors::default();
    for (name, volume) in &mut definition.volumes {
        reasons.ok(check_volume(name, volume).with_context(|| format!("volumes.{}", name.escape_debug())));
    }
    for (name, service) in &mut definition.services {
        reasons.ok(check_service(name, service).with_context(|| format!("services.{}", name.escape_debug())));
    }
    reasons.check().map(|()| definition)
}

pub fn network(text: Option<&str>) -> Result<Option<Network>> {
    text.map(str::parse).transpose().map_err(anyhow::Error::msg)
}

fn check_volume(name: &str, volume: &mut Volume) -> Result<()> {
    check_volume_name(name)?;
    ensure!(
        !volume.nodes.is_empty() || volume.replicas.is_some(),
        "'nodes' is empty; name some, or set 'replicas'"
    );
    ensure!(
        volume.replicas.is_none() || volume.nodes.is_empty() && volume.tiebreakers.is_empty(),
        "with 'replicas', leave out 'nodes' and 'tiebreakers'"
    );
    ensure!(
        volume.replicas.is_none_or(|count| (2..=PEERS_MAX as usize).contains(&count)),
        "'replicas' must be from 2 to {PEERS_MAX}"
    );
    ensure!(volume.replicas.is_some() || volume.rebuild_after.is_none(), "'rebuild-after' needs 'replicas'");
    let mut seen = BTreeSet::new();
    for (node, _) in volume.members() {
        let is_plain = node.chars().all(|c| c.is_ascii_alphanumeric() || "-_.".contains(c));
        ensure!(is_plain && !node.is_empty(), "invalid node name '{}'", node.escape_debug());
        ensure!(seen.insert(node), "{node} is named twice");
        network(volume.place(node).network.as_deref())?;
    }
    ensure!(seen.len() <= PEERS_MAX as usize + 1, "a volume cannot have more than {} nodes", PEERS_MAX + 1);
    for (key, value) in std::mem::take(&mut volume.options) {
        let earlier = volume.options.insert(options::checked_key(&key, &value)?, value);
        ensure!(earlier.is_none(), "the option '{key}' is set twice");
    }
    let Some(backup) = &mut volume.backup else { return Ok(()) };
    let location = parse_location(&backup.repository)?;
    if location.starts_with('/') {
        check_absolute([&Some(backup.repository.trim_start_matches("local:").into())])?;
    }
    backup.repository = location;
    ensure!(backup.password_file.is_some() || backup.env_file.is_none(), "'env-file' needs 'password-file'");
    check_absolute([&backup.password_file, &backup.env_file, &backup.scratch_dir])
}

fn check_service(name: &str, service: &mut Service) -> Result<()> {
    service::create::Args::of(name, service)?;
    if let Some(text) = &mut service.ip {
        let Address { ip, prefix } = Address::parse(text)?;
        *text = prefix.map_or_else(|| ip.to_string(), |bits| format!("{ip}/{bits}"));
    }
    service.mount = service.mount.as_deref().map(params::mount_point).transpose()?;
    service.unit = service.unit.as_deref().map(params::unit_name).transpose()?;
    service.data = service.data.as_deref().map(params::mount_point).transpose()?;
    for network in &mut service.allow {
        *network = service::settings::network(network).map_err(anyhow::Error::msg)?;
    }
    check_absolute(service.files().map(|path| &*path))?;
    check_absolute([&service.guest])
}

/// A file means the same in every working directory.
fn check_absolute<const N: usize>(paths: [&Option<PathBuf>; N]) -> Result<()> {
    for path in paths.into_iter().flatten() {
        ensure!(path.is_absolute(), "'{}' must be an absolute path", path.display());
    }
    Ok(())
}
