//! The text of `palisade --help`: commands grouped by task, which clap cannot do by itself, what it omits, and examples.

pub mod texts;

use std::fmt::Write as _;

use clap::Command;

/// The groups, and the commands in each, with the common ones first. A test checks that no command is missing.
const GROUPS: &[(&str, &[&str])] = &[
    ("Set up servers", &["cluster", "node", "manager"]),
    ("Run services and keep data", &["service", "volume", "snapshots", "backup"]),
    ("Find and fix problems", &["status", "explain", "doctor", "monitor"]),
    ("Maintain", &["config", "job", "upgrade", "drbdadm"]),
];

/// Low-level commands, which only palisade(8) lists.
pub const PLUMBING: &[&str] = &["drbdsetup", "drbdmeta", "client"];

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

/// Changes the subcommand at a path such as `volume create`.
pub fn edit(mut root: Command, path: &str, change: impl FnOnce(Command) -> Command) -> Command {
    // `mut_subcommand` would move it to the end of the list.
    let found = path.split(' ').try_fold(&mut root, |parent, word| parent.find_subcommand_mut(word));
    debug_assert!(found.is_some(), "'{path}' is not a command");
    if let Some(command) = found {
        *command = change(std::mem::take(command));
    }
    root
}

/// Hides the plumbing, and replaces the flat list of commands in the help of `palisade`.
pub fn arrange(palisade: Command) -> Command {
    let palisade = PLUMBING.iter().fold(palisade, |all, path| edit(all, path, |command| command.hide(true)));
    let mut text = String::from("{about}\n\n{usage-heading} {usage}\n");
    for (title, names) in GROUPS {
        let _ = writeln!(text, "\n{title}:");
        for command in names.iter().filter_map(|name| palisade.find_subcommand(name)) {
            let _ = writeln!(text, "  {:9}  {}", command.get_name(), command.get_about().unwrap_or_default());
        }
    }
    text.push_str("\nOptions:\n{options}\n\nExamples:\n");
    for (purpose, command) in EXAMPLES {
        let _ = writeln!(text, "  # {purpose}\n  {}", command.replace('\n', "\n  "));
    }
    text.push_str("\nSee 'palisade COMMAND --help' or 'man palisade-COMMAND' for details, and 'man palisade' for\nthe low-level commands.\n");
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
        assert!(commands.len() <= 15);
    }

    /// The first word of `line`, which follows `palisade`, that is not a current command or option.
    fn unknown_word<'l>(palisade: &Command, line: &'l str) -> Option<&'l str> {
        let mut words = line.split_whitespace().peekable();
        let mut command = palisade;
        let is_name = |word: &&str| {
            word.starts_with(char::is_lowercase) && word.chars().all(|c| c.is_lowercase() || c == '-')
        };
        while let Some(word) = words.next_if(|word| command.has_subcommands() && is_name(word)) {
            match command.find_subcommand(word) {
                Some(found) if !found.is_hide_set() || PLUMBING.contains(&word) => command = found,
                None if command.get_positionals().next().is_some() => break,
                _ => return Some(word),
            }
        }
        // These pass their arguments on.
        if command.is_disable_help_flag_set()
            || command.get_arguments().any(clap::Arg::is_trailing_var_arg_set)
        {
            return None;
        }
        let has = |name: &str| {
            let is_it =
                |arg: &clap::Arg| arg.get_long_and_visible_aliases().is_some_and(|all| all.contains(&name));
            ["help", "version"].contains(&name) || command.get_arguments().any(is_it)
        };
        words
            .filter_map(|word| word.strip_prefix("--")?.split('=').next())
            .find(|name| !name.is_empty() && !has(name))
    }

    #[test]
    fn the_manual_uses_current_commands_and_options() {
        let (palisade, top) =
            (crate::commands::describe(), std::path::Path::new(env!("CARGO_MANIFEST_DIR")).join(".."));
        assert_eq!(unknown_word(&palisade, "volume create web --sise=1G"), Some("sise"));
        assert_eq!(unknown_word(&palisade, "backup setup web"), Some("setup"));
        let pages = std::fs::read_dir(top.join("docs")).unwrap().map(|entry| entry.unwrap().path());
        let mut unknown = Vec::new();
        for page in
            pages.chain([top.join("README.md")]).filter(|path| path.extension() == Some("md".as_ref()))
        {
            let text = std::fs::read_to_string(&page).unwrap().replace("\\\n", "");
            for start in ["`palisade ", "\n    palisade ", "# palisade "] {
                let lines = text
                    .split(start)
                    .skip(1)
                    .filter_map(|rest| rest.split(['`', '\n', '#', '|', ';', '&']).next());
                let found = lines.filter_map(|line| Some((unknown_word(&palisade, line)?, line)));
                unknown.extend(found.map(|(word, line)| format!("{}: '{word}' in '{line}'", page.display())));
            }
        }
        assert!(unknown.is_empty(), "{}", unknown.join("\n"));
    }

    #[test]
    fn the_examples_are_valid_commands() {
        for (_, command) in EXAMPLES {
            let words = command.split_whitespace().filter(|word| *word != "\\");
            crate::commands::describe().try_get_matches_from(words).unwrap();
        }
    }
}
