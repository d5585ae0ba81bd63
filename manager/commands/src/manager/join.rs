//! `palisade manager add`, `invite` and `join`.

use std::net::IpAddr;
use std::process::Stdio;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use palisade_api::types::{Invite, Secret};
use palisade_api::{call, client};
use palisade_conf::hostnames_equal;
use palisade_node::manager;
use palisade_node::schedule::parse_interval;
use palisade_node::transport::CONNECT_TIMEOUT;
use palisade_os::{child, human, ssh};
use palisade_remote::enrol::TOKEN_SECONDS;
use palisade_ui::text::listed;
use palisade_ui::{Errors, notice, outln};

use crate::volume::degraded::own_address;

const TOKEN_BYTES_MAX: u64 = 64 << 10;

/// Add nodes to this node's group, with one ssh login each
///
/// A user other than root needs sudo without a password there. Afterwards, root on any member controls all members.
#[derive(Debug, clap::Args)]
pub struct AddArgs {
    /// The nodes, named as in 'uname -n'
    #[arg(required = true, value_name = "[USER@]NODE")]
    nodes: Vec<String>,
}

/// Print a token with which a node can join this node's group, without ssh
///
/// The token works once, and gives its holder control of all members. If a member has this name already, as after a
/// reinstallation, the new node takes its place.
#[derive(Debug, clap::Args)]
pub struct InviteArgs {
    /// The node, named as in 'uname -n'
    node: String,
    /// How long the token is valid, such as 15m or 1d
    #[arg(long, value_name = "INTERVAL", default_value = "1h", value_parser = parse_interval)]
    expires_in: Duration,
    /// The address at which the node reaches this one (default: it tries all)
    #[arg(long)]
    address: Option<IpAddr>,
}

pub fn add(args: &AddArgs) -> Result<()> {
    let group = manager::send(&call::group())?;
    let add = |login: &String| {
        let node = login.rsplit('@').next().unwrap_or_default();
        if group.members.iter().any(|member| hostnames_equal(&member.name, node) && member.error.is_none()) {
            outln!("{node}: already a member");
            return Ok(());
        }
        let token = create_token(node, None, TOKEN_SECONDS)?;
        let ssh = child::Command::new(
            "ssh",
            ssh::args(login, &ssh::palisade_as_root("manager join"), CONNECT_TIMEOUT),
        );
        let mut ssh = ssh.stdin(Stdio::piped()).in_foreground().start()?;
        ssh.input(token);
        let output = ssh.finish(client::TIMEOUT)?;
        ensure!(output.success(), "{node}: {}", ssh::reason(&output.stderr).unwrap_or("ssh failed"));
        outln!("{node}: joined");
        Ok(())
    };
    Errors::try_collect(args.nodes.iter().map(add)).map(drop)
}

pub fn invite(InviteArgs { node, expires_in, address }: &InviteArgs) -> Result<()> {
    outln!("{}", create_token(node, *address, expires_in.as_secs().try_into()?)?);
    notice(&format!(
        "Within {}, run 'palisade manager join' on {node} and paste this token.",
        human::duration(*expires_in)
    ));
    Ok(())
}

fn create_token(node: &str, address: Option<IpAddr>, lifetime: u32) -> Result<String> {
    let mut addresses = address.map_or_else(manager::addresses, |address| vec![address]);
    let routed = own_address(node);
    addresses.sort_by_key(|address| Some(*address) != routed);
    Ok(manager::send(&call::invite(&Invite { node: node.to_owned(), addresses, lifetime }))?.token)
}

pub fn join() -> Result<()> {
    let read = if palisade_ui::is_interactive() {
        palisade_ui::ask("Token: ")
    } else {
        palisade_ui::input(TOKEN_BYTES_MAX).and_then(|bytes| palisade_conf::text::decode(&bytes))
    };
    let token = read.context("cannot read the token from standard input")?;
    let group = manager::send(&call::join(&Secret { token }))?;
    outln!("Members: {}", listed(group.members.iter().map(|member| &member.name)));
    Ok(())
}
