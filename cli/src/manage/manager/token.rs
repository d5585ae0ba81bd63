//! `palisade manager token`.

use std::time::Duration;

use anyhow::Result;
use palisade_api::types::{NewToken, TokenInfo};
use palisade_api::{Code, Error, call};
use palisade_record::token::Role;

use crate::node::manager;
use crate::node::schedule::parse_interval;
use crate::output::{local_time, print, table};
use crate::remote::catalog;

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
            println!(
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
            print(&(serde_json::to_string_pretty(&manager::send(&call::tokens())?)? + "\n"));
        }
        Command::List { json: false } => {
            print(&table(["NAME", "ROLE", "EXPIRES"], manager::send(&call::tokens())?.into_iter().map(row)));
        }
        Command::Delete { name } => match manager::send(&call::delete_token(name)) {
            Ok(()) => println!("{name}: deleted"),
            Err(why)
                if why.downcast_ref::<Error>().is_some_and(|why| why.code == Code::NotFound)
                    && catalog::has_run(&format!("manager token delete {name}")) =>
            {
                println!("{name}: already deleted");
            }
            Err(why) => return Err(why),
        },
    }
    Ok(())
}

fn row(token: TokenInfo) -> [String; 3] {
    let role = match token.role {
        Role::ReadOnly => "read-only",
        Role::Admin => "admin",
        Role::Join => "join",
    };
    [token.name, role.to_owned(), token.expires.map_or_else(|| "never".to_owned(), local_time)]
}
