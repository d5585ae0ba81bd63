//! `palisade config example`: Pacemaker configurations for replicated volumes, with the names of the reader's `drbd.conf`.
//!
//! [`catalogue`] has each example once. The files in `crm-examples/` are what this command prints for the names of
//! `crm-examples/conf`; a test keeps them equal.

pub mod catalogue;
pub mod cluster;
mod crmsh;
mod guest;
mod needs;
pub mod params;
mod pcs;
pub mod volume;
pub mod xml;

use std::fmt::Write;
use std::path::Path;

use anyhow::{Context, Result, anyhow, bail};
use clap::{Parser, ValueEnum};
use palisade_conf::{BUNDLED_ENGINE, Config, FileSource, LoadOptions};
use palisade_os::child;
use palisade_os::error::report;

use crate::cib;
use crate::output::{self, Failure, print, suggestion};
use catalogue::{EXAMPLES, Example};
use cluster::{Cluster, RoleNames};
use needs::ConfLine;
use params::{Address, Overrides, Params};
use volume::Volume;

/// The printed example does not work with this `drbd.conf` yet.
const EXIT_INCOMPLETE: i32 = 1;
const EXIT_USAGE: i32 = output::EXIT_USAGE;

/// Print a Pacemaker configuration for a replicated volume
///
/// Without NAME, lists the available examples.
#[derive(Debug, Parser)]
#[command(
    name = "example",
    after_help = "Exit status: 0 on success, 1 if the example was printed but drbd.conf needs changes, \
                  20 on error."
)]
pub struct Args {
    /// Example to print
    #[arg(value_name = "NAME")]
    name: Option<String>,
    /// Use the names from this drbd.conf resource; r0/1 selects volume 1 of r0
    #[arg(short, long, value_name = "RESOURCE", requires = "name")]
    resource: Option<String>,
    /// Read this file instead of /etc/drbd.conf
    #[arg(short, long, value_name = "FILE", requires = "resource", value_hint = clap::ValueHint::FilePath)]
    config_file: Option<String>,
    /// Output format
    #[arg(long, value_name = "FORMAT", default_value = "crmsh", requires = "name")]
    format: Format,
    /// Virtual IP address of the service, such as 10.0.0.100/24
    #[arg(long, value_name = "ADDRESS", requires = "name")]
    ip: Option<String>,
    /// Mount point of the file system
    #[arg(long, value_name = "DIRECTORY", requires = "name", value_hint = clap::ValueHint::DirPath)]
    mount: Option<String>,
    /// File system type
    #[arg(long, value_name = "TYPE", requires = "name")]
    fstype: Option<String>,
    /// systemd unit to run, for the example 'systemd'
    #[arg(long, value_name = "UNIT", requires = "name")]
    unit: Option<String>,
    /// Pacemaker version, such as 2.0 (default: the installed version)
    #[arg(long, value_name = "VERSION", requires = "name")]
    pacemaker: Option<String>,
}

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

/// Prints an example or the list; gives the exit status.
pub fn run(args: &Args) -> i32 {
    let result = match &args.name {
        None => {
            print(&list());
            Ok(0)
        }
        Some(name) => example(name, args),
    };
    result.unwrap_or_else(|why| {
        Failure::new(EXIT_USAGE, format!("palisade example: {}.", report(&*why))).report()
    })
}

/// Every example with its purpose.
fn list() -> String {
    let mut out = String::new();
    for example in EXAMPLES {
        let _ = writeln!(out, "{:<24}{}", example.name, example.about);
    }
    out.push_str(
        "\nRun 'palisade config example NAME --resource RESOURCE' to print one with the names from your \
         drbd.conf.\n",
    );
    out
}

fn example(name: &str, args: &Args) -> Result<i32> {
    let example = find(name)?;
    let mut given = given(args)?;
    let roles = roles(args.pacemaker.as_deref())?;
    let volume = match &args.resource {
        Some(resource) => configured(resource, args.config_file.as_deref())?,
        None => sample(example)?,
    };
    if let Some(ip) = given.ip.map(|address| address.ip)
        && !matches!(volume.shape, volume::Shape::Floating)
        && let Some(node) = volume.owner_of(ip)
    {
        bail!("{ip} is the address of {node}; the service needs a separate address");
    }
    given.disk_ids = args.resource.as_ref().and_then(|_| loaded_disk_ids(&volume));
    let params = Params::new(volume, given, roles);
    let printed = printed(example, &params, args.format)?;
    if let Some(option) = params.unused() {
        bail!("{option} does not apply to example '{name}'");
    }
    print(&printed.text);
    if args.resource.is_none() {
        return Ok(0);
    }
    if params.invents_ip() && !matches!(params.volume.shape, volume::Shape::Floating) {
        eprintln!(
            "palisade example: {} is a placeholder. Use --ip to set the address that clients connect to.",
            params.ip().ip
        );
    }
    let mut code = 0;
    let is_allowed = |c: char| c.is_ascii_alphanumeric() || "-%+./:=@_".contains(c);
    if !params.volume.resource.chars().all(is_allowed) {
        let name = &params.volume.resource;
        eprintln!(
            "palisade example: ocf:palisade:drbd does not accept the name \"{name}\"; rename the resource."
        );
        code = EXIT_INCOMPLETE;
    }
    for line in printed.needs.iter().filter(|line| !line.is_present) {
        eprintln!(
            "palisade example: resource '{}' in drbd.conf is missing: {}",
            params.volume.resource, line.text
        );
        code = EXIT_INCOMPLETE;
    }
    Ok(code)
}

pub fn find(name: &str) -> Result<&'static Example> {
    EXAMPLES.iter().find(|example| example.name == name).with_context(|| {
        let names = || EXAMPLES.iter().map(|example| example.name);
        let known = names().collect::<Vec<_>>().join(", ");
        format!("unknown example '{name}'.{} Available examples: {known}", suggestion(name, names()))
    })
}

fn given(args: &Args) -> Result<Overrides> {
    // A line break would end a statement, and other control characters are not allowed in XML.
    for text in [&args.mount, &args.fstype].into_iter().flatten() {
        if text.is_empty() || text.contains(char::is_control) {
            bail!("{text:?} is empty or contains control characters");
        }
    }
    Ok(Overrides {
        mount: args.mount.as_deref().map(params::mount_point).transpose()?,
        unit: args.unit.as_deref().map(params::unit_name).transpose()?,
        fstype: args.fstype.clone(),
        ip: args.ip.as_deref().map(Address::parse).transpose()?,
        // The sample without --resource is the same on every host.
        postgresql: args.resource.as_ref().and_then(|_| postgresql_programs(Path::new("/usr"))),
        disk_ids: None,
    })
}

/// Loading an example again must not change the WWID by which initiators know its disk.
fn loaded_disk_ids(volume: &Volume) -> Option<Vec<(String, String)>> {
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
fn roles(version: Option<&str>) -> Result<RoleNames> {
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
fn sample(example: &Example) -> Result<Volume> {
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
struct Printed {
    text: String,
    needs: Vec<ConfLine>,
}

fn printed(example: &Example, params: &Params, form: Format) -> Result<Printed> {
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
