//! Parses the command line of `palisade`, and dispatches to its commands. The modules have their subcommands, and print what they return.

mod backup;
mod cluster;
mod doctor;
mod dry_run;
mod example;
mod explain;
mod export;
mod handlers;
mod history;
mod job;
mod lint;
mod manager;
mod metrics;
mod node;
mod report;
mod scrub;
mod service;
mod snapshots;
mod split_brain;
mod status;
mod stored;
mod tls;
mod top;
mod upgrade;
mod volume;
mod watch;

use clap::{CommandFactory, FromArgMatches, Parser, Subcommand};
use palisade_commands::serve::serve;
use palisade_commands::{apply, recover};
use palisade_drbd_tools::{client, texts};
use palisade_inspect::fence;
use palisade_os::program;
use palisade_ui::text::suggestion;
use palisade_ui::{EXIT_USAGE, errln, journal, print};

use crate::outcome::exit_status;
use crate::{generate, help};
use snapshots::view;
use status::show;

/// Replicate block devices between servers, so that data survives the loss of one
///
/// Palisade is compatible with DRBD's configuration, commands, disks and wire protocol, and needs no kernel module.
#[derive(Debug, Parser)]
#[command(name = "palisade", version = palisade_os::version!(), subcommand_required = true, arg_required_else_help = true)]
struct Cli {
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Set up Corosync, Pacemaker, fencing and encryption
    ///
    /// Connects to new nodes over ssh, as root. pcs and crmsh can manage the result.
    #[command(subcommand)]
    Cluster(Cluster),
    /// List, add, replace, remove or maintain servers
    ///
    /// Reaches the other nodes through their managers, and a new one over ssh as root.
    #[command(subcommand)]
    Node(Node),
    Manager(manager::Args),
    Service(service::Args),
    /// Create, change, repair and delete replicated volumes
    ///
    /// Reaches the other nodes through their managers, and at first over ssh as root. The configuration is written as
    /// ordinary drbd.conf resource files.
    #[command(subcommand)]
    Volume(Volume),
    /// Keep and restore earlier states of a volume, on its replicas
    #[command(subcommand)]
    Snapshots(Snapshots),
    /// Back up volumes incrementally to a directory, over SFTP or to S3
    ///
    /// The backups are encrypted and deduplicated in a restic repository. They are read on a Secondary where possible, while
    /// the volume stays in use.
    #[command(subcommand)]
    Backup(Backup),
    Status(status::Args),
    Explain(explain::Args),
    Doctor(doctor::Args),
    /// Watch this node live, export metrics, and test notifications
    #[command(subcommand)]
    Monitor(Monitor),
    /// Export, apply and check the configuration, and show its history
    #[command(subcommand)]
    Config(Configuration),
    /// List, follow and cancel the work that runs on any node
    ///
    /// Commands that create, copy or move data are jobs, and so are API requests and automatic rebuilds. The managers resume a job
    /// that loses its terminal, its process or its node. Ctrl-C stops it.
    #[command(subcommand)]
    Job(Job),
    Upgrade(upgrade::Args),
    Client(client::Args),
    // Only `make install` runs this.
    #[command(hide = true)]
    Generate(generate::Args),
}

#[derive(Debug, Subcommand)]
enum Cluster {
    #[command(flatten)]
    Manage(cluster::Command),
    Fence(fence::Args),
    Tls(tls::Args),
    Report(report::Args),
}

#[derive(Debug, Subcommand)]
enum Node {
    List(show::NodeList),
    Show(show::Node),
    #[command(flatten)]
    Manage(node::Command),
}

#[derive(Debug, Subcommand)]
enum Volume {
    #[command(flatten)]
    Manage(Box<volume::Command>),
    #[command(display_order = 1)]
    Show(show::Volume),
    Scrub(scrub::Args),
    SplitBrain(split_brain::Args),
    /// Execute requests from another node, read from standard input
    #[command(hide = true)]
    Serve,
}

#[derive(Debug, Subcommand)]
enum Snapshots {
    #[command(flatten)]
    Manage(snapshots::Command),
    View(view::Args),
    Resync(handlers::Snapshot),
}

#[derive(Debug, Subcommand)]
enum Backup {
    #[command(flatten)]
    Manage(backup::Command),
    Recover(recover::Args),
}

#[derive(Debug, Subcommand)]
enum Monitor {
    Top(top::Args),
    Watch(watch::Args),
    Metrics(metrics::Args),
    Notify(handlers::Notify),
}

#[derive(Debug, Subcommand)]
enum Job {
    #[command(flatten)]
    Manage(job::Command),
    /// Print what is wrong with the arguments of a command, and run nothing; the manager calls this for each request
    #[command(hide = true)]
    Check {
        /// The command, without 'palisade'
        #[arg(last = true)]
        words: Vec<String>,
    },
}

#[derive(Debug, Subcommand)]
enum Configuration {
    Export(export::Args),
    Apply(apply::Args),
    History(history::Args),
    Lint(lint::Args),
    Example(example::Args),
}

/// The command line with its help. `main.rs` runs the DRBD tools before anything is parsed, so they are only listed here.
pub fn describe() -> clap::Command {
    let tool = |&(name, about): &(&'static str, &'static str)| {
        let hint = format!("Run 'palisade {name} help' for its commands.");
        clap::Command::new(name).about(about).after_help(hint).disable_help_flag(true)
    };
    let palisade = Cli::command().subcommands(texts::TOOLS.iter().map(tool));
    let with_option = |all, path: &&str| help::edit(all, path, |command| command.arg(dry_run::option()));
    help::arrange(dry_run::COMMANDS.iter().fold(palisade, with_option))
}

/// Runs `palisade` with these arguments, and returns the exit status.
pub fn main(args: &[String]) -> i32 {
    let args = &if journal::is_unattended() { stored::respell(args) } else { args.to_vec() };
    let called = std::iter::once("palisade").chain(args.iter().map(String::as_str));
    let matches = describe().try_get_matches_from(called).inspect(dry_run::enable_if_requested);
    match matches.and_then(|matches| Cli::from_arg_matches(&matches)) {
        Ok(cli) => run(cli.command),
        Err(error) if error.use_stderr() => {
            let is_unknown = error.kind() == clap::error::ErrorKind::InvalidSubcommand;
            match is_unknown.then(|| unknown_command(args)).flatten() {
                Some(message) => errln!("{message}"),
                None => palisade_ui::print_message(&error.to_string()),
            }
            EXIT_USAGE
        }
        Err(text) => {
            print(&text.to_string());
            0
        }
    }
}

/// In one line, and without the usage text.
fn syntax_error(words: &[String]) -> Option<String> {
    let words = std::iter::once("palisade").chain(words.iter().map(String::as_str));
    let text = describe().try_get_matches_from(words).err()?.to_string();
    let cause = text.trim_start_matches("error:").split("\n\n").next()?;
    Some(Vec::from_iter(cause.split_whitespace()).join(" "))
}

fn run(command: Command) -> i32 {
    match command {
        Command::Cluster(Cluster::Manage(command)) => cluster::run(&command),
        Command::Cluster(Cluster::Fence(args)) => fence::run(&args),
        Command::Cluster(Cluster::Tls(args)) => tls::run(&args),
        Command::Cluster(Cluster::Report(args)) => exit_status("cluster report", report::run(&args)),
        Command::Node(Node::List(args)) => exit_status("node", args.run()),
        Command::Node(Node::Show(args)) => exit_status("node", args.run()),
        Command::Node(Node::Manage(command)) => node::run(&command),
        Command::Manager(args) => manager::run(&args),
        Command::Service(args) => service::run(&args),
        Command::Volume(Volume::Manage(command)) => volume::run(&command),
        Command::Volume(Volume::Serve) => exit_status("volume", serve(std::io::stdin(), std::io::stdout())),
        Command::Volume(Volume::Show(args)) => exit_status("volume", args.run()),
        Command::Volume(Volume::Scrub(args)) => scrub::run(&args),
        Command::Volume(Volume::SplitBrain(args)) => split_brain::run(&args),
        Command::Snapshots(Snapshots::Manage(command)) => exit_status("snapshots", snapshots::run(&command)),
        Command::Snapshots(Snapshots::View(args)) => view::run(&args),
        Command::Snapshots(Snapshots::Resync(args)) => handlers::exec_program(program::SNAPSHOT, &args.words),
        Command::Backup(Backup::Manage(command)) => backup::run(&command),
        Command::Backup(Backup::Recover(args)) => backup::as_root(|| recover::run(&args)),
        Command::Status(args) => status::run(&args),
        Command::Explain(args) => explain::run(&args),
        Command::Doctor(args) => doctor::run(&args),
        Command::Monitor(command) => match command {
            Monitor::Top(args) => top::run(&args),
            Monitor::Watch(args) => watch::run(&args),
            Monitor::Metrics(args) => metrics::run(&args),
            Monitor::Notify(args) => handlers::exec_program(program::NOTIFY, &args.words),
        },
        Command::Config(command) => match command {
            Configuration::Export(_) => exit_status("config export", export::run()),
            Configuration::Apply(args) => exit_status("config apply", apply::run(&args)),
            Configuration::History(args) => exit_status("config history", history::run(&args)),
            Configuration::Lint(args) => lint::run(&args),
            Configuration::Example(args) => example::run(&args),
        },
        Command::Job(Job::Manage(command)) => exit_status("job", job::run(&command)),
        Command::Job(Job::Check { words }) => {
            print(&syntax_error(&words).unwrap_or_default());
            0
        }
        Command::Upgrade(args) => upgrade::run(&args),
        Command::Client(args) => client::run(&args),
        Command::Generate(args) => generate::run(&args, describe()),
    }
}

/// The error for the first word that is not a command.
fn unknown_command(args: &[String]) -> Option<String> {
    let palisade = describe();
    let (mut parent, mut path) = (&palisade, vec!["palisade"]);
    let mut words = args.iter().filter(|word| *word != "help");
    let word = loop {
        let word = words.next()?;
        let Some(command) = parent.find_subcommand(word) else { break word };
        parent = command;
        path.push(word);
    };
    let commands = parent.get_subcommands().filter(|command| !command.is_hide_set());
    let names: Vec<&str> = commands.map(clap::Command::get_name).collect();
    let synonyms = [
        ("remove", "delete"),
        ("destroy", "delete"),
        ("delete", "remove"),
        ("add", "create"),
        ("create", "add"),
    ];
    let meant = synonyms.into_iter().find(|(typed, meant)| typed == word && names.contains(meant));
    let hint = suggestion(meant.map_or(word, |(_, meant)| meant), names.iter().copied());
    let advice = match path.len() {
        1 => nested_suggestion(&palisade, word).unwrap_or(hint) + " See 'palisade --help'.",
        _ if word == "status" => " Did you mean 'palisade status'?".to_owned(),
        _ => format!("{hint} The commands are: {}.", names.join(", ")),
    };
    (!names.is_empty()).then(|| format!("{}: unknown command '{word}'.{advice}", path.join(" ")))
}

/// ` Did you mean 'palisade volume list'?` for a word that is a subcommand of other commands.
fn nested_suggestion(palisade: &clap::Command, word: &str) -> Option<String> {
    let drbdadm = generate::describe::drbdadm();
    let has_it = |tool: &&clap::Command| tool.find_subcommand(word).is_some_and(|found| !found.is_hide_set());
    let visible = palisade.get_subcommands().filter(|command| !command.is_hide_set());
    let tools = std::iter::once(&drbdadm).chain(visible).filter(has_it);
    let found: Vec<String> = tools.map(|tool| format!("'palisade {} {word}'", tool.get_name())).collect();
    (!found.is_empty()).then(|| format!(" Did you mean {}?", found.join(" or ")))
}

fn json(value: &impl serde::Serialize) -> anyhow::Result<String> {
    Ok(serde_json::to_string_pretty(value)? + "\n")
}

#[cfg(test)]
mod tests {
    use clap::error::ContextKind;

    /// The options that are accepted without one that they require, because a third one conflicts with that.
    fn waived(command: &clap::Command) -> Vec<String> {
        let plain = |arg: clap::Arg| match arg.get_action().takes_values() {
            true => arg.required(false).value_parser(clap::value_parser!(String)),
            false => arg.required(false),
        };
        let command = command.clone().mut_args(plain);
        let word = |arg: &clap::Arg| {
            Some(format!("--{}{}", arg.get_long()?, if arg.get_action().takes_values() { "=x" } else { "" }))
        };
        let words: Vec<String> = command.get_arguments().filter_map(word).collect();
        let parse = |words: &[&str]| command.clone().try_get_matches_from([&["palisade"], words].concat());
        let mut found: Vec<String> = command.get_subcommands().flat_map(waived).collect();
        for option in words.iter().filter(|_| parse(&[]).is_ok()) {
            let Some(missing) =
                parse(&[option]).err().and_then(|why| why.get(ContextKind::InvalidArg).cloned())
            else {
                continue;
            };
            let others =
                words.iter().filter(|other| !missing.to_string().contains(other.trim_end_matches("=x")));
            let accepted = others.filter(|other| parse(&[option, other]).is_ok());
            found.extend(accepted.map(|other| format!("{} {option} {other}", command.get_name())));
        }
        found
    }

    #[test]
    fn no_option_waives_what_another_requires() {
        assert_eq!(waived(&super::describe()), [""; 0]);
        let option = |name| clap::Arg::new(name).long(name);
        let faulty = clap::Command::new("x").args([
            option("as"),
            option("on").requires("as"),
            option("yes").conflicts_with("as"),
        ]);
        assert_eq!(waived(&faulty), ["x --on=x --yes=x"]);
    }

    #[test]
    fn each_action_of_the_api_matches_its_command() {
        let palisade = super::describe();
        for (words, operands, options) in palisade_api::action::Action::SYNTAX {
            let (fixed, path): (Vec<&str>, Vec<&str>) =
                words.split(' ').partition(|word| word.starts_with("--"));
            let command = path.iter().fold(&palisade, |parent, word| parent.find_subcommand(word).unwrap());
            assert_eq!(command.get_positionals().count(), *operands, "{words}");
            for option in
                fixed.iter().chain(*options).map(|name| name.trim_start_matches('-').replace('_', "-"))
            {
                assert!(
                    command.get_arguments().any(|arg| arg.get_long() == Some(&option)),
                    "{words}: {option}"
                );
            }
        }
    }
}
