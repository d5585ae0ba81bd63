//! `palisade cluster fence test`: would fencing work? The handlers of the configuration are looked at, and for every
//! peer that could be lost the fence handler tells what it would do, without doing it.
//!
//! What the handler would do is asked of `palisade-fence-peer test`, with the environment DRBD gives it.

use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::{Command, Stdio};

use palisade_conf::view::{HostView, PeerView};
use palisade_drbd_tools::adm::loaded_config::LoadedConfig;
use palisade_drbd_tools::adm::request::Request;
use palisade_drbd_tools::adm::sh::set_environment;
use palisade_ui::{Failure, print};

/// Programs of the fence handlers' family by what they are good for.
const CONSTRAINT_HANDLERS: [&str; 2] = ["crm-fence-peer.9.sh", "crm-fence-peer.sh"];

/// Handlers that power the peer off. The I/O has to wait for that.
const SHOOTING_HANDLERS: [&str; 2] = ["stonith_admin-fence-peer.sh", "rhcs_fence"];

/// Scripts of drbd-utils that need what only 8.4 gives them: `DRBD_PEERS` and the disks in `/proc/drbd`.
const ONLY_84: [&str; 4] =
    ["crm-fence-peer.sh", "crm-unfence-peer.sh", "stonith_admin-fence-peer.sh", "rhcs_fence"];

/// Check the fencing configuration
#[derive(Debug, clap::Args)]
#[command(subcommand_required = true, arg_required_else_help = true)]
pub struct Args {
    #[command(subcommand)]
    command: FenceCommand,
}

#[derive(Debug, clap::Subcommand)]
enum FenceCommand {
    /// Simulate the loss of each peer and show how it would be fenced
    ///
    /// Exits with status 1 if it finds a problem, and otherwise with 0, even if no fencing is configured.
    Test(TestArgs),
}

#[derive(Debug, clap::Args)]
struct TestArgs {
    /// Configuration file
    #[arg(short, long, value_name = "FILE")]
    config_file: Option<String>,
    /// Test only this peer
    #[arg(long, value_name = "HOST")]
    peer: Option<String>,
    /// Resources to test (default: all)
    #[arg(value_name = "RESOURCE")]
    resources: Vec<String>,
}

/// Runs `palisade cluster fence` with these arguments: 1 if it finds a problem, otherwise 0.
pub fn run(args: &Args) -> i32 {
    let FenceCommand::Test(asked) = &args.command;
    test(asked).unwrap_or_else(|failure| failure.report())
}

fn test(asked: &TestArgs) -> Result<i32, Failure> {
    let request = Request { config_file: asked.config_file.clone(), ..Request::default() };
    let site = LoadedConfig::load(&request)?;
    let mut code = 0;
    let mut tested = 0;
    for resource in site.config.resources() {
        let named = asked.resources.iter().any(|name| *name == resource.name || name == "all");
        if !asked.resources.is_empty() && !named {
            continue;
        }
        let view = match resource.view_as(&site.host) {
            Ok(view) => view,
            // Resources of other hosts are passed over, unless they were named.
            Err(_) if asked.resources.is_empty() => continue,
            Err(error) => return Err(Failure::new(1, error.to_string())),
        };
        tested += 1;
        code = code.max(test_resource(&view, asked)?);
    }
    if tested == 0 {
        return Err(Failure::new(1, "No such resource is configured for this host."));
    }
    Ok(code)
}

fn test_resource(view: &HostView, asked: &TestArgs) -> Result<i32, Failure> {
    let peers = |peer: &&PeerView| asked.peer.as_ref().is_none_or(|name| peer.host_names.contains(name));
    let peers: Vec<&PeerView> = view.peers.iter().filter(peers).collect();
    if peers.is_empty() {
        return Err(Failure::new(1, format!("{}: no such peer.", view.resource)));
    }
    let text = view.handlers.value("fence-peer");
    let policies: Vec<&str> =
        view.peers.iter().map(|peer| peer.net.value("fencing").unwrap_or("dont-care")).collect();
    if policies.iter().all(|policy| *policy == "dont-care") {
        print(&format!("{}: no fencing is configured (fencing dont-care)\n", view.resource));
    } else {
        print(&format!("{}: fencing {}\n", view.resource, policies.join(", ")));
    }
    let findings = findings(view, &policies);
    for finding in &findings {
        print(&format!("  problem: {finding}\n"));
    }
    let mut code = i32::from(!findings.is_empty());
    let words = text.map_or_default(words);
    let handler = words.first().map_or_default(|path| name_of(path));
    if !CONSTRAINT_HANDLERS.contains(&handler.as_str()) {
        if text.is_some() {
            print(&format!("  {handler} is not a constraint-based handler; cannot do a dry run\n"));
        }
        return Ok(code);
    }
    for peer in peers {
        print(&format!(" when {} is lost:\n", peer.host_name()));
        code = code.max(dry_run(view, peer, words.get(1..).unwrap_or_default(), asked)?);
    }
    Ok(code)
}

/// What is wrong with the handlers, in sentences.
fn findings(view: &HostView, policies: &[&str]) -> Vec<String> {
    let mut found = Vec::new();
    let wanted = policies.iter().any(|policy| *policy != "dont-care");
    let freezes = policies.contains(&"resource-and-stonith");
    let fence = view.handlers.value("fence-peer");
    match (wanted, fence) {
        (true, None) => found.push("fencing is enabled, but there is no fence-peer handler".to_owned()),
        (false, Some(_)) => found.push(
            "a fence-peer handler is configured, but it is never called with 'fencing dont-care'".to_owned(),
        ),
        _ => {}
    }
    let unfences = ["unfence-peer", "after-resync-target"]
        .iter()
        .filter_map(|name| view.handlers.value(name))
        .any(|text| text.contains("unfence"));
    for handler in ["fence-peer", "unfence-peer", "after-resync-target"] {
        let Some(words) = view.handlers.value(handler).map(words) else { continue };
        let Some(program) = words.first() else { continue };
        let name = name_of(program);
        let real = Path::new(program).canonicalize().ok();
        let ours = real.as_deref().is_some_and(|path| path.ends_with("palisade-fence-peer"));
        match real.as_deref().map(executable) {
            None if program.starts_with('/') => found.push(format!("{handler}: {program} does not exist")),
            Some(false) => found.push(format!("{handler}: {program} is not executable")),
            _ => {}
        }
        if !ours && ONLY_84.contains(&name.as_str()) {
            found.push(format!(
                "{handler}: {name} from drbd-utils is for DRBD 8.4 and fails with DRBD 9; use \
                 the .9 variant or Palisade's handler"
            ));
        }
        if handler == "fence-peer" && name.contains("unfence")
            || handler != "fence-peer" && name.starts_with("crm-fence")
        {
            found.push(format!("{handler}: {name} does the opposite of what this handler is for"));
        }
        if handler == "fence-peer" && SHOOTING_HANDLERS.contains(&name.as_str()) && !freezes {
            found.push(format!("{name} powers off the peer; use it with fencing resource-and-stonith only"));
        }
        if handler == "fence-peer" && CONSTRAINT_HANDLERS.contains(&name.as_str()) && !unfences {
            found.push(format!("{name} leaves a constraint that no unfence-peer handler removes"));
        }
    }
    found
}

fn executable(path: &Path) -> bool {
    path.metadata().is_ok_and(|meta| meta.is_file() && meta.permissions().mode() & 0o111 != 0)
}

/// The words of a handler's command line, as far as it is one plain command.
fn words(text: &str) -> Vec<String> {
    let end = text.find([';', '|', '&', '>', '<', '\n']).unwrap_or(text.len());
    let plain = text.get(..end).unwrap_or(text);
    plain.split_whitespace().map(|word| word.trim_matches(['"', '\'']).to_owned()).collect()
}

fn name_of(program: &str) -> String {
    Path::new(program).file_name().map_or_default(|name| name.to_string_lossy().into_owned())
}

fn dry_run(view: &HostView, peer: &PeerView, options: &[String], asked: &TestArgs) -> Result<i32, Failure> {
    let program = palisade_os::program::FENCE_PEER.find().map_err(|_| {
        Failure::new(1, "Cannot find palisade-fence-peer next to this executable or in lib/palisade.")
    })?;
    let mut process = Command::new(&program);
    process.arg("test").args(options).stdin(Stdio::null());
    set_environment(&mut process, view, None, asked.config_file.as_deref());
    process.env("DRBD_PEER_NODE_ID", peer.node_id.to_string());
    process.env_remove("UP_TO_DATE_NODES");
    match process.status() {
        Ok(status) => Ok(status.code().unwrap_or(1)),
        Err(error) => Err(Failure::new(1, format!("Cannot run {}: {error}.", program.display()))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_plain_command_of_a_handler() {
        assert_eq!(words("/a/b --timeout 30; echo x"), ["/a/b", "--timeout", "30"]);
        assert_eq!(words("\"/a/b\" -t '5'"), ["/a/b", "-t", "5"]);
        assert!(words("").is_empty());
    }
}
