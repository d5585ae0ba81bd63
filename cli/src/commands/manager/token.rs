//! `palisade manager token`.

use std::time::Duration;

use anyhow::Result;
use palisade_api::types::{NewToken, TokenInfo};
use palisade_api::{Code, Error, call};
use palisade_node::manager;
use palisade_node::schedule::parse_interval;
use palisade_record::token::Role;
use palisade_remote::catalog;
use palisade_ui::text::{local_time, table};
use palisade_ui::{outln, print};

use crate::commands::json;

/// Create, list and delete tokens for the HTTP API
#[derive(Debug, clap::Args)]
pub struct Args {
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, clap::Subcommand)]
enum Command {
    /// Create a token that all members accept, and print it once
    Create {
        /// Who or what it is for
        name: String,
        /// Allow changes (default: read-only)
        #[arg(long)]
        admin: bool,
        /// How long it is valid, such as 12h or 90d (default: for ever)
        #[arg(long, value_name = "INTERVAL", value_parser = parse_interval)]
        expires_in: Option<Duration>,
    },
    /// List the API tokens and the unused join tokens, without their secrets
    List {
        /// Print JSON
        #[arg(long)]
        json: bool,
    },
    /// Accept a token again that was suspended because the managers were restored from backups
    Resume {
        /// Name of the token
        name: String,
    },
    /// Delete a token
    Delete {
        /// Name of the token, or of the node that it invites
        name: String,
    },
}

pub fn run(args: &Args) -> Result<()> {
    match &args.command {
        Command::Create { name, admin, expires_in } => {
            let lifetime = expires_in.map(|time| time.as_secs().try_into()).transpose()?;
            outln!(
                "{}",
                manager::send(&call::create_token(&NewToken {
                    name: name.clone(),
                    admin: *admin,
                    lifetime
                }))?
                .token
            );
        }
        Command::List { json: true } => {
            print(&json(&catalog::list(&call::tokens())?)?);
        }
        Command::List { json: false } => {
            print(&table(
                ["NAME", "ROLE", "EXPIRES", "STATE"],
                catalog::list(&call::tokens())?.into_iter().map(row),
            ));
        }
        Command::Resume { name } => {
            let was_suspended = manager::send(&call::resume_token(name))?;
            outln!("{name}: {}", if was_suspended { "resumed" } else { "not suspended" });
        }
        Command::Delete { name } => match manager::send(&call::delete_token(name)) {
            Ok(()) => outln!("{name}: deleted"),
            Err(why)
                if why.downcast_ref::<Error>().is_some_and(|why| why.code == Code::NotFound)
                    && catalog::has_run(&format!("manager token delete {name}")) =>
            {
                outln!("{name}: already deleted");
            }
            Err(why) => return Err(why),
        },
    }
    Ok(())
}

fn row(token: TokenInfo) -> [String; 4] {
    let role = match token.role {
        Role::ReadOnly => "read-only",
        Role::Admin => "admin",
        Role::Join => "join",
    };
    let state = match token.expires {
        Some(end) if end <= palisade_os::clock::unix_seconds() => "expired",
        _ if token.suspended => "suspended",
        _ => "valid",
    };
    [
        token.name,
        role.to_owned(),
        token.expires.map_or_else(|| "never".to_owned(), local_time),
        state.to_owned(),
    ]
}
