//! Pacemaker configurations for replicated volumes. Services are built from them, and `palisade config example` prints them.
//!
//! [`catalogue`] has each example once. The files in `crm-examples/` are what that command prints for the names of
//! `crm-examples/conf`; a test keeps them equal.

pub mod catalogue;
pub mod cluster;
mod crmsh;
mod guest;
pub(crate) mod needs;
pub mod params;
mod pcs;
pub mod volume;
pub mod xml;

use std::fmt::Write;
use std::path::Path;

use anyhow::{Context, Result, anyhow, bail};
use clap::ValueEnum;
use palisade_conf::{BUNDLED_ENGINE, Config, FileSource, LoadOptions};
use palisade_os::child;
use palisade_ui::text::suggestion;

use crate::cib;
use catalogue::{EXAMPLES, Example};
use cluster::{Cluster, RoleNames};
use needs::ConfLine;
use params::Params;
use volume::Volume;

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum Format {
    /// Input for 'crm configure'
    Crmsh,
    /// A shell script of pcs commands
    Pcs,
    /// CIB XML for cibadmin
    Xml,
    /// libvirt domain XML, for examples with a virtual machine
    Libvirt,
}

pub fn find(name: &str) -> Result<&'static Example> {
    EXAMPLES.iter().find(|example| example.name == name).with_context(|| {
        let names = || EXAMPLES.iter().map(|example| example.name);
        let known = names().collect::<Vec<_>>().join(", ");
        format!("unknown example '{name}'.{} Available examples: {known}", suggestion(name, names()))
    })
}

/// Loading an example again must not change the WWID by which initiators know its disk.
pub fn loaded_disk_ids(volume: &Volume) -> Option<Vec<(String, String)>> {
    let cib = palisade_pacemaker::cib::Cib::parse(&cib::stored_cib()?).ok()?;
    let unit = cib.resource(&volume.id("lun"))?;
    let loaded = |name: &str| Some((name.to_owned(), cib.parameter(unit, name)?.to_owned()));
    Some(catalogue::DISK_ID_PARAMETERS.into_iter().filter_map(loaded).collect())
}

/// The directory of the newest installed `pg_ctl`: Debian has one for each major release, others use `/usr/bin`.
pub fn postgresql_programs(usr: &Path) -> Option<String> {
    let releases = std::fs::read_dir(usr.join("lib/postgresql")).into_iter().flatten().flatten();
    let mut releases: Vec<u32> =
        releases.filter_map(|entry| entry.file_name().to_str()?.parse().ok()).collect();
    releases.sort_unstable();
    let debian = releases.iter().rev().map(|release| usr.join(format!("lib/postgresql/{release}/bin")));
    let found = debian.chain([usr.join("bin")]).find(|directory| directory.join("pg_ctl").is_file())?;
    found.to_str().map(str::to_owned)
}

/// How the roles are called in the release that was named, else in the installed one, else today.
pub fn roles(version: Option<&str>) -> Result<RoleNames> {
    const TODAY: (u32, u32) = (3, 0);
    let (major, minor) = match version {
        Some(text) => release(text)
            .with_context(|| format!("invalid Pacemaker version '{text}'; use a version such as 2.1"))?,
        None => installed().unwrap_or(TODAY),
    };
    if major < 2 {
        bail!("Pacemaker {major}.{minor} does not support promotable clones; the examples need 2.0 or later");
    }
    Ok(RoleNames::of(major, minor))
}

/// The first two numbers of a version.
pub fn release(text: &str) -> Option<(u32, u32)> {
    let mut numbers = text.split(['.', '-', '+']);
    Some((numbers.next()?.parse().ok()?, numbers.next()?.parse().ok()?))
}

pub fn installed() -> Option<(u32, u32)> {
    let version = child::Command::new("pacemakerd", ["--version"]).in_foreground();
    let text = version.run(child::NO_TIMEOUT).ok()?.stdout;
    release(text.lines().next()?.strip_prefix("Pacemaker ")?.trim())
}

/// The volume of the example's own `drbd.conf`.
pub fn sample(example: &Example) -> Result<Volume> {
    Volume::of_text(example.sample.resource, example.sample.text)
}

/// A volume of the reader's `drbd.conf`: `r0`, or `r0/1`.
pub fn configured(wanted: &str, file: Option<&str>) -> Result<Volume> {
    let (name, vnr) = match wanted.split_once('/') {
        Some((name, vnr)) => {
            let vnr = vnr.parse().map_err(|_| anyhow!("invalid volume number '{vnr}'"))?;
            (name, Some(vnr))
        }
        None => (wanted, None),
    };
    let file = match file {
        Some(file) => file.to_owned(),
        None => palisade_conf::default_file("/etc", &FileSource)
            .context("/etc/drbd.conf does not exist. Configure the resource first, or omit --resource")?,
    };
    let options = LoadOptions { module_version: Some(BUNDLED_ENGINE), ..LoadOptions::default() };
    let config = Config::load_for(&[name], &file, &FileSource, &options)?;
    if config.resource(name).is_none() {
        let names = || config.resources().iter().map(|resource| resource.name.as_str());
        let known = match names().collect::<Vec<_>>().join(", ") {
            known if known.is_empty() => "No resources are configured; add one first".to_owned(),
            known => format!("Configured resources: {known}"),
        };
        let hint = suggestion(name, names());
        bail!("resource '{name}' not found in {file}.{hint} {known}");
    }
    Volume::of(&config, name, vnr)
}

/// What an example looks like.
pub struct Printed {
    pub text: String,
    pub needs: Vec<ConfLine>,
}

pub fn printed(example: &Example, params: &Params, form: Format) -> Result<Printed> {
    let filled = (example.build)(params)?;
    let needs: Vec<ConfLine> = example.needs.iter().flat_map(|need| need.lines(&params.volume)).collect();
    let Some(body) = configuration(&filled.cluster, params.roles, form) else {
        let guest = example.guest.with_context(|| format!("'{}' has no virtual machine", example.name))?;
        return Ok(Printed { text: guest(params), needs });
    };
    let head = comment(&[example.about.to_owned(), example.when.to_owned()], form);
    let mut notes = filled.before;
    if !needs.is_empty() {
        notes.push(format!("Required drbd.conf settings for resource {}:", params.volume.resource));
        notes.extend(needs.iter().map(|line| format!("    {}", line.text)));
    }
    notes.push(format!("To load it: {}", load(form)));
    // They stand at the end, because crmsh keeps comments in the cluster with the resource that follows them.
    let notes = comment(&notes, form);
    Ok(Printed { text: format!("{head}{body}{notes}"), needs })
}

/// A configuration in one of Pacemaker's formats; `None` for libvirt's.
pub fn configuration(cluster: &Cluster, roles: RoleNames, form: Format) -> Option<String> {
    match form {
        Format::Crmsh => Some(crmsh::text(cluster, roles)),
        Format::Pcs => Some(pcs::text(cluster, roles)),
        Format::Xml => Some(xml::text(cluster, roles)),
        Format::Libvirt => None,
    }
}

fn load(form: Format) -> &'static str {
    match form {
        Format::Crmsh | Format::Libvirt => "crm configure load update FILE",
        Format::Pcs => "sh FILE",
        Format::Xml => "cibadmin -M -c -o configuration -x FILE",
    }
}

/// Lines that the cluster does not read.
fn comment(lines: &[String], form: Format) -> String {
    let mut out = String::new();
    if form == Format::Xml {
        out.push_str("<!--\n");
        if lines.iter().any(|line| line.contains("--")) {
            out.push_str("  XML comments cannot contain a double hyphen: type - - without the space.\n");
        }
        for line in lines {
            // Twice, because a row of dashes is replaced in pairs.
            let line = line.replace("--", "- -").replace("--", "- -");
            let _ = writeln!(out, "  {line}");
        }
        out.push_str("-->\n");
        return out;
    }
    for line in lines {
        let _ = writeln!(out, "# {line}");
    }
    out
}

/// A word that a shell reads as this text, whatever is in it.
pub fn shell_word(text: &str) -> String {
    let is_plain = |c: char| c.is_ascii_alphanumeric() || "%+,-./:=@_".contains(c);
    if !text.is_empty() && text.chars().all(is_plain) {
        return text.to_owned();
    }
    format!("'{}'", text.replace('\'', "'\\''"))
}

#[cfg(test)]
mod tests;
