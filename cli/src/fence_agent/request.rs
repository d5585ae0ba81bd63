//! The interface that all fence agents share: options on the command line, or `name=value` lines on standard input.

use std::io::Read;

use anyhow::{Context, Result, anyhow, bail};
use clap::{CommandFactory, Parser, ValueEnum};
use palisade_control::fenced;
use palisade_node::cib::FENCE_AGENT as NAME;
use palisade_ui::errln;

const INPUT_BYTES_MAX: u64 = 64 << 10;

pub const METADATA: &str = r#"<?xml version="1.0"?>
<resource-agent name="fence_palisade" shortdesc="Fence agent for Palisade volumes">
  <longdesc>Revokes a node's right to write to its replicated volumes, without a power switch. It needs three or more nodes, managers or root ssh between them, and 'quorum majority' in every resource. Configure it with the meta attribute provides=unfencing.</longdesc>
  <vendor-url></vendor-url>
  <parameters>
    <parameter name="action" unique="0" required="1">
      <getopt mixed="-o, --action=[action]"/>
      <content type="string" default="off"/>
      <shortdesc lang="en">Fencing action</shortdesc>
    </parameter>
    <parameter name="plug" unique="0" required="0" obsoletes="port">
      <getopt mixed="-n, --plug=[node]"/>
      <content type="string"/>
      <shortdesc lang="en">Name of the node; Pacemaker sets it</shortdesc>
    </parameter>
    <parameter name="port" unique="0" required="0" deprecated="1">
      <getopt mixed="-n, --plug=[node]"/>
      <content type="string"/>
      <shortdesc lang="en">Name of the node; Pacemaker sets it</shortdesc>
    </parameter>
  </parameters>
  <actions>
    <action name="on" automatic="1"/>
    <action name="off"/>
    <action name="status"/>
    <action name="list"/>
    <action name="monitor"/>
    <action name="metadata"/>
    <action name="validate-all"/>
  </actions>
</resource-agent>
"#;

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Action {
    /// Revoke the node's right to write
    Off,
    /// Restore it
    On,
    /// Exit with 0 if the node may write, and with 2 if it is fenced
    Status,
    /// List the nodes that can be fenced
    List,
    /// Check that a majority can be reached, and that every volume can be fenced
    Monitor,
    /// Print the agent's description as XML
    Metadata,
    /// Check the options
    ValidateAll,
}

/// Fence agent that revokes a node's right to write to its replicated volumes
///
/// The other nodes durably record that the node is fenced, and stop replicating with it. The agent succeeds only if the
/// node then cannot complete a write on any volume. It does not power the node off. It needs three or more nodes in
/// corosync.conf, managers or root ssh between them, and 'quorum majority' in every resource.
///
/// Without options, it reads lines such as 'action=off' and 'plug=alice' from standard input, as Pacemaker sends them.
/// The exit status is 0 on success and 1 on failure.
#[derive(Debug, Parser)]
#[command(name = NAME, version = palisade_os::version!())]
pub struct Request {
    /// Fencing action
    #[arg(short = 'o', long, default_value = "off", ignore_case = true)]
    pub action: Action,
    /// Name of the node
    #[arg(short = 'n', long, value_name = "NODE")]
    plug: Option<String>,
    /// Pacemaker has sent it; only that names the node with `nodename`.
    #[arg(skip)]
    pub is_from_cluster: bool,
}

pub fn describe() -> clap::Command {
    Request::command()
}

impl Request {
    pub fn read(args: &[String]) -> Result<Self> {
        if args.is_empty() {
            let mut input = String::new();
            std::io::stdin()
                .take(INPUT_BYTES_MAX)
                .read_to_string(&mut input)
                .context("cannot read the options")?;
            return Self::from_lines(&input);
        }
        Self::try_parse_from(std::iter::once(NAME).chain(args.iter().map(String::as_str))).map_err(|error| {
            // clap's own exit status for an error is 2, which would mean that the node is fenced.
            if error.use_stderr() { anyhow!("{}", error.to_string().trim_end()) } else { error.exit() }
        })
    }

    fn from_lines(input: &str) -> Result<Self> {
        let (mut action, mut plug, mut nodename) = (Action::Off, None, None);
        for line in input.lines().map(str::trim).filter(|line| !line.is_empty() && !line.starts_with('#')) {
            match line.split_once('=').map_or((line, ""), |(name, value)| (name.trim(), value.trim())) {
                ("action", value) => {
                    action = Action::from_str(value, true)
                        .map_err(|_| anyhow!("unsupported action '{value}'; see '{NAME} --help'"))?;
                }
                ("plug" | "port", value) => plug = Some(value.to_owned()),
                ("nodename", value) => nodename = Some(value.to_owned()),
                // Pacemaker's own.
                ("nodeid" | "crm_feature_set", _) => {}
                (name, _) if name.starts_with("pcmk_") || name.starts_with("CRM_meta") => {}
                // A failover must not depend on what a later Pacemaker adds.
                (name, _) => errln!("{NAME}: ignoring unknown option '{name}'"),
            }
        }
        Ok(Self { action, is_from_cluster: nodename.is_some(), plug: plug.or(nodename) })
    }

    /// The node to act on, in lower case.
    pub fn node(&self) -> Result<String> {
        let node = self.plug.as_deref().context("no node was named; use --plug NODE")?;
        if !fenced::is_valid_name(node) {
            bail!("invalid node name '{}'", node.escape_debug());
        }
        Ok(node.to_ascii_lowercase())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pacemakers_lines_are_read() {
        let request =
            Request::from_lines("nodename=x\r\nplug = Alice\n# no\npcmk_delay_max=1\naction=ON\n").unwrap();
        assert_eq!((request.action, request.node().unwrap().as_str()), (Action::On, "alice"));
        assert_eq!(Request::from_lines("nodename=bob").unwrap().node().unwrap(), "bob");
        assert!(Request::from_lines("action=reboot").is_err());
        assert!(Request::from_lines("plug=../x").unwrap().node().is_err());
    }

    #[test]
    fn the_metadata_lists_every_action() {
        let root = palisade_pacemaker::cib::xml::Element::parse(METADATA).unwrap();
        let listed = root.child("actions").unwrap().named("action");
        let listed: Vec<Action> =
            listed.map(|one| Action::from_str(one.get("name").unwrap(), false).unwrap()).collect();
        assert!(Action::value_variants().iter().all(|action| listed.contains(action)));
    }
}
