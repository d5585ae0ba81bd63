//! Parses the command line of `palisade`, and dispatches to its commands.

use clap::{CommandFactory, FromArgMatches, Parser, Subcommand};
use palisade_conf::{Config, FileSource, HostView};

use crate::drbd_tools::{adm, client};
use crate::inspect::problem::{self, Problem};
use crate::inspect::{doctor, explain, fence, lint, metrics, report, status, top, watch};
use crate::manage::{
    apply, backup, cluster, example, handlers, manager, node, scrub, service, split_brain, tls, upgrade,
    upgrade_engine, view, volume,
};
use crate::output::{print, suggestion};
use crate::{EXIT_USAGE, generate, help};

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
    Status(status::Args),
    Report(report::Args),
    Upgrade(upgrade::Args),
    Doctor(doctor::Args),
    Lint(lint::Args),
    Fence(fence::Args),
    Notify(handlers::Notify),
    Snapshot(handlers::Snapshot),
    Client(client::Args),
    Cluster(cluster::Args),
    Service(service::Args),
    Node(node::Args),
    Manager(manager::Args),
    History(manager::history::Args),
    Job(manager::job::Args),
    Volume(volume::Args),
    Apply(apply::Args),
    Export(apply::export::Args),
    Backup(backup::Args),
    View(view::Args),
    Scrub(scrub::Args),
    Metrics(metrics::Args),
    Top(top::Args),
    Explain(explain::Args),
    SplitBrain(split_brain::Args),
    Tls(tls::Args),
    Watch(watch::Args),
    Example(example::Args),
    UpgradeEngine(upgrade_engine::Args),
    // Only `make install` runs this.
    #[command(hide = true)]
    Generate(generate::Args),
}

/// The command line with its help. `main.rs` runs the DRBD tools before anything is parsed, so they are only listed here.
pub fn describe() -> clap::Command {
    let tool = |&(name, about): &(&'static str, &'static str)| {
        let hint = format!("Run 'palisade {name} help' for its commands.");
        clap::Command::new(name).about(about).after_help(hint).disable_help_flag(true)
    };
    help::grouped(Cli::command().subcommands(generate::texts::TOOLS.iter().map(tool)))
}

/// Runs `palisade` with these arguments, and returns the exit status.
pub fn main(args: &[String]) -> i32 {
    let called = std::iter::once("palisade").chain(args.iter().map(String::as_str));
    match describe().try_get_matches_from(called).and_then(|matches| Cli::from_arg_matches(&matches)) {
        Ok(cli) => match cli.command {
            Command::Status(args) => status::run(&args),
            Command::Report(args) => report::run(&args),
            Command::Upgrade(args) => upgrade::run(&args),
            Command::Doctor(args) => doctor::run(&args),
            Command::Lint(args) => lint::run(&args),
            Command::Fence(args) => fence::run(&args),
            Command::Notify(args) => handlers::exec_program(palisade_os::program::NOTIFY, &args.words),
            Command::Snapshot(args) => handlers::exec_program(palisade_os::program::SNAPSHOT, &args.words),
            Command::Client(args) => client::run(&args),
            Command::Explain(args) => explain::run(&args, resources_here(), interrupted_commands()),
            Command::SplitBrain(args) => split_brain::run(&args),
            Command::Tls(args) => tls::run(&args),
            Command::Watch(args) => watch::run(&args),
            Command::Top(args) => top::run(&args),
            Command::Metrics(args) => metrics::run(&args),
            Command::Cluster(args) => cluster::run(&args),
            Command::Service(args) => service::run(&args),
            Command::Manager(args) => manager::run(&args),
            Command::History(args) => manager::history::run(&args),
            Command::Job(args) => manager::job::run(&args),
            Command::Node(args) => node::run(&args),
            Command::Volume(args) => volume::run(&args),
            Command::Apply(args) => apply::run(&args),
            Command::Export(_) => apply::export::run(),
            Command::Backup(args) => backup::run(&args),
            Command::View(args) => view::run(&args),
            Command::Scrub(args) => scrub::run(&args),
            Command::Example(args) => example::run(&args),
            Command::UpgradeEngine(args) => upgrade_engine::run(&args),
            Command::Generate(args) => generate::run(&args),
        },
        Err(error) if error.use_stderr() => {
            let word = args.first().map_or("", String::as_str);
            let palisade = describe();
            let is_invalid = error.kind() == clap::error::ErrorKind::InvalidSubcommand;
            if let (true, Some(tool), Some(given)) = (is_invalid, palisade.find_subcommand(word), args.get(1))
            {
                let commands = tool.get_subcommands().filter(|command| !command.is_hide_set());
                let names: Vec<&str> = commands.map(clap::Command::get_name).collect();
                let hint = suggestion(given, names.iter().copied());
                eprintln!(
                    "palisade {word}: unknown command '{given}'.{hint} The commands are: {}.",
                    names.join(", ")
                );
            } else if is_invalid {
                let commands = palisade.get_subcommands().filter(|command| !command.is_hide_set());
                let hint = nested_suggestion(&palisade, word)
                    .unwrap_or_else(|| suggestion(word, commands.map(clap::Command::get_name)));
                eprintln!("palisade: unknown command '{word}'.{hint} See 'palisade --help'.");
            } else {
                eprint!("{error}");
            }
            EXIT_USAGE
        }
        Err(text) => {
            print(&text.to_string());
            0
        }
    }
}

/// ` Did you mean 'palisade volume list'?` for a word that is a subcommand of other commands.
fn nested_suggestion(palisade: &clap::Command, word: &str) -> Option<String> {
    let drbdadm = generate::describe::drbdadm();
    let has_it = |tool: &&clap::Command| tool.find_subcommand(word).is_some_and(|found| !found.is_hide_set());
    let tools = std::iter::once(&drbdadm).chain(palisade.get_subcommands()).filter(has_it);
    let found: Vec<String> = tools.map(|tool| format!("'palisade {} {word}'", tool.get_name())).collect();
    (!found.is_empty()).then(|| format!(" Did you mean {}?", found.join(" or ")))
}

/// The resources that the configuration has for this host, or why it cannot be read.
fn resources_here() -> anyhow::Result<Vec<HostView>> {
    let Some(file) = palisade_conf::default_file("/etc", &FileSource) else { return Ok(Vec::new()) };
    let config = Config::load(&file, &FileSource).map_err(|why| anyhow::anyhow!(why.with_cause()))?;
    let host = adm::this_host();
    Ok(config.resources().iter().filter_map(|resource| resource.view_as(&host).ok()).collect())
}

/// The commands that have to be repeated.
pub fn interrupted_commands() -> Vec<Problem> {
    let found = volume::interrupted::interrupted().into_iter();
    let services = service::interrupted();
    // The command of a service also finishes that of its volume.
    let volumes = found.filter(|one| services.iter().all(|service| service.name != one.name));
    let volumes: Vec<_> = volumes.collect();
    services
        .into_iter()
        .chain(volumes)
        .map(|one| problem::interrupted(&one.name, one.what, one.remedy))
        .collect()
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
