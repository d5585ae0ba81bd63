//! `palisade generate`: manual pages and completions of all tools, out of the tables the tools themselves
//! scan their arguments with. `make install` calls it; nothing of it is kept in the repository.

// `palisade monitor notify` and `palisade snapshots resync` pass their arguments to these programs, unparsed.
#[path = "../../../notify-handlers/src/args.rs"]
mod notify_args;

#[path = "../../../snapshot-handlers/src/args.rs"]
mod snapshot_args;

pub mod complete;
mod conf_page;
pub mod describe;
mod man;

use std::fs;
use std::io::Write;
use std::path::{Path, PathBuf};

use clap::{Command, CommandFactory, Parser, ValueEnum};
use clap_complete::{Generator, Shell};
use palisade_ui::Failure;

use crate::help::{self, texts};

const EXIT_FAILED: i32 = 1;

/// Generate manual pages or shell completions for all tools
#[derive(Debug, Parser)]
pub struct Args {
    /// Kind of files to generate
    what: Artifact,
    /// Output directory; created if missing
    #[arg(value_name = "DIRECTORY", value_hint = clap::ValueHint::DirPath)]
    directory: PathBuf,
}

#[derive(Debug, Clone, Copy, ValueEnum)]
enum Artifact {
    /// Manual pages, in the man5 and man8 subdirectories
    Man,
    /// Completions for bash
    Bash,
    /// Completions for zsh
    Zsh,
    /// Completions for fish
    Fish,
}

/// DRBD's tools as their tables describe them.
fn tools() -> Vec<Command> {
    vec![
        describe::drbdadm().bin_name("drbdadm"),
        describe::drbdsetup().bin_name("drbdsetup"),
        describe::drbdmeta().bin_name("drbdmeta"),
    ]
}

/// Adds the subcommands that the handlers' own programs parse.
fn with_handlers(palisade: Command) -> Command {
    let programs = [
        ("monitor notify", "notify", notify_args::Args::command()),
        ("snapshots resync", "resync", snapshot_args::Args::command()),
    ];
    programs.into_iter().fold(palisade, |all, (path, name, program)| {
        help::edit(all, path, |stub| {
            Command::new(name)
                .about(stub.get_about().cloned().unwrap_or_default())
                .subcommand_required(true)
                .subcommands(program.get_subcommands().cloned())
        })
    })
}

/// Writes the files; returns the exit status.
pub fn run(args: &Args, palisade: Command) -> i32 {
    let result = match args.what {
        Artifact::Man => man::write_all(&args.directory, with_handlers(palisade)),
        Artifact::Bash => completions(&args.directory, Shell::Bash, str::to_owned),
        Artifact::Zsh => completions(&args.directory, Shell::Zsh, |name| format!("_{name}")),
        Artifact::Fish => completions(&args.directory, Shell::Fish, |name| format!("{name}.fish")),
    };
    result.map_or_else(
        |error| {
            let directory = args.directory.display();
            Failure::new(EXIT_FAILED, format!("palisade generate: cannot write to {directory}: {error}."))
                .report()
        },
        |()| 0,
    )
}

fn write(directory: &Path, name: &str, text: &[u8]) -> std::io::Result<()> {
    fs::create_dir_all(directory)?;
    fs::File::create(directory.join(name))?.write_all(text)
}

fn completions(directory: &Path, shell: Shell, file: fn(&str) -> String) -> std::io::Result<()> {
    for mut tool in tools() {
        let name = tool.get_name().to_owned();
        tool.build();
        let mut text = Vec::new();
        shell.generate(&tool, &mut text);
        text.extend_from_slice(texts::resources(shell, &name).as_bytes());
        write(directory, &file(&name), &text)?;
    }
    write(directory, &file("palisade"), &complete::script(shell)?)
}
