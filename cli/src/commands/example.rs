//! `palisade config example`.

use std::fmt::Write;
use std::path::Path;

use anyhow::{Result, bail};
use clap::Parser;
use palisade_node::example::catalogue::EXAMPLES;
use palisade_node::example::params::{self, Address, Overrides, Params};
use palisade_node::example::volume::Shape;
use palisade_node::example::{
    Format, configured, find, loaded_disk_ids, postgresql_programs, printed, roles, sample,
};
use palisade_os::error::report;
use palisade_ui::{EXIT_USAGE, Failure, errln, print};

/// The printed example does not work with this `drbd.conf` yet.
const EXIT_INCOMPLETE: i32 = 1;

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
        Failure::new(EXIT_USAGE, format!("palisade config example: {}.", report(&*why))).report()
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
        && !matches!(volume.shape, Shape::Floating)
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
    if params.invents_ip() && !matches!(params.volume.shape, Shape::Floating) {
        errln!(
            "palisade config example: {} is a placeholder. Use --ip to set the address that clients connect to.",
            params.ip().ip
        );
    }
    let mut code = 0;
    let is_allowed = |c: char| c.is_ascii_alphanumeric() || "-%+./:=@_".contains(c);
    if !params.volume.resource.chars().all(is_allowed) {
        let name = &params.volume.resource;
        errln!(
            "palisade config example: ocf:palisade:drbd does not accept the name \"{name}\"; rename the resource."
        );
        code = EXIT_INCOMPLETE;
    }
    for line in printed.needs.iter().filter(|line| !line.is_present) {
        errln!(
            "palisade config example: resource '{}' in drbd.conf is missing: {}",
            params.volume.resource,
            line.text
        );
        code = EXIT_INCOMPLETE;
    }
    Ok(code)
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
