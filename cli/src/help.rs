//! The text of `palisade --help`: commands grouped by task, which clap cannot do by itself, and examples.

use std::fmt::Write as _;

use clap::Command;

/// The groups, and the commands in each, with the common ones first. A test checks that no command is missing.
const GROUPS: &[(&str, &[&str])] = &[
    ("Run services that fail over", &["cluster", "service", "node"]),
    ("Create and change volumes", &["volume", "example", "tls"]),
    ("Keep the configuration in a file", &["export", "apply"]),
    ("Back up", &["backup", "view"]),
    ("Find and fix problems", &["explain", "doctor", "scrub", "split-brain", "lint", "fence", "report"]),
    ("Monitor", &["status", "job", "history", "top", "watch", "metrics", "notify"]),
    ("Maintain", &["manager", "upgrade", "upgrade-engine", "snapshot"]),
    ("Use DRBD's commands and clients", &["drbdadm", "drbdsetup", "drbdmeta", "client"]),
];

/// What each example does, and its command.
pub const EXAMPLES: &[(&str, &str)] = &[
    ("Set up Corosync, Pacemaker and fencing on three servers", "palisade cluster create alice bob charlie"),
    (
        "Run a PostgreSQL that survives the loss of any one of them",
        "palisade service create db --postgresql --size 20G --on alice,bob \\\n    --ip 10.0.0.50/24",
    ),
    (
        "Create a volume on two servers, with a third as tiebreaker, and mount it",
        "palisade volume create web --size 10G --on alice,bob --tiebreaker charlie \\\n    --mkfs ext4 --mount /srv/web",
    ),
    ("Show all nodes, services and volumes", "palisade status"),
    ("Find out what is wrong with a volume and how to fix it", "palisade explain web"),
    ("Replace a dead server", "palisade node replace bob dave"),
];

/// Replaces the flat list of commands in the help of `palisade`.
pub fn grouped(palisade: Command) -> Command {
    let mut text = String::from("{about}\n\n{usage-heading} {usage}\n");
    for (title, names) in GROUPS {
        let _ = writeln!(text, "\n{title}:");
        for command in names.iter().filter_map(|name| palisade.find_subcommand(name)) {
            let _ =
                writeln!(text, "  {:14}  {}", command.get_name(), command.get_about().unwrap_or_default());
        }
    }
    text.push_str("\nOptions:\n{options}\n\nExamples:\n");
    for (purpose, command) in EXAMPLES {
        let _ = writeln!(text, "  # {purpose}\n  {}", command.replace('\n', "\n  "));
    }
    text.push_str("\nSee 'palisade COMMAND --help' or 'man palisade-COMMAND' for details.\n");
    palisade.help_template(text)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_command_is_in_exactly_one_group() {
        let palisade = crate::commands::describe();
        let visible = palisade.get_subcommands().filter(|command| !command.is_hide_set());
        let mut commands: Vec<&str> = visible.map(Command::get_name).collect();
        let mut grouped: Vec<&str> = GROUPS.iter().flat_map(|(_, names)| names.iter().copied()).collect();
        commands.sort_unstable();
        grouped.sort_unstable();
        assert_eq!(grouped, commands);
    }

    #[test]
    fn the_examples_are_valid_commands() {
        for (_, command) in EXAMPLES {
            let words = command.split_whitespace().filter(|word| *word != "\\");
            crate::commands::describe().try_get_matches_from(words).unwrap();
        }
    }
}
