//! `palisade generate`: manual pages and completions of all tools, out of the tables the tools themselves
//! scan their arguments with. `make install` calls it; nothing of it is kept in the repository.

mod conf_page;
mod describe;
mod texts;

use std::fs;
use std::io::Write;
use std::path::{Path, PathBuf};

use clap::{Command, CommandFactory, Parser, ValueEnum};
use clap_complete::{Generator, Shell};

use crate::commands::Own;
use crate::output::Failure;

const EXIT_FAILED: i32 = 1;

/// Generate manual pages or shell completions for all tools
#[derive(Debug, Parser)]
pub struct Args {
    /// Kind of files to generate
    what: Artifact,
    /// Output directory; created if missing
    #[arg(value_name = "DIRECTORY", value_hint = clap::ValueHint::DirPath)]
    folder: PathBuf,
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

/// One sentence about a command.
pub fn summary(verb: &str) -> &'static str {
    texts::verb(verb)
}

/// The tools as their tables describe them.
fn tools() -> Vec<Command> {
    vec![
        describe::drbdadm().bin_name("drbdadm"),
        describe::drbdsetup().bin_name("drbdsetup"),
        describe::drbdmeta().bin_name("drbdmeta"),
        own().bin_name("palisade"),
    ]
}

/// `palisade` without what only the build calls.
fn own() -> Command {
    let mut command = Own::command().mut_subcommand("generate", |generate| generate.hide(true));
    for (tool, about) in texts::TOOLS {
        command = command.subcommand(Command::new(*tool).about(*about).disable_help_flag(true));
    }
    command
}

/// Writes the files; gives the exit status.
pub fn run(args: &Args) -> i32 {
    let result = match args.what {
        Artifact::Man => man(&args.folder),
        Artifact::Bash => completions(&args.folder, Shell::Bash, str::to_owned),
        Artifact::Zsh => completions(&args.folder, Shell::Zsh, |name| format!("_{name}")),
        Artifact::Fish => completions(&args.folder, Shell::Fish, |name| format!("{name}.fish")),
    };
    result.map_or_else(
        |error| {
            let folder = args.folder.display();
            Failure::new(EXIT_FAILED, format!("palisade generate: cannot write to {folder}: {error}."))
                .report()
        },
        |()| 0,
    )
}

fn write(folder: &Path, name: &str, text: &[u8]) -> std::io::Result<()> {
    fs::create_dir_all(folder)?;
    fs::File::create(folder.join(name))?.write_all(text)
}

fn man(folder: &Path) -> std::io::Result<()> {
    for tool in tools() {
        let name = tool.get_name().to_owned();
        let page = clap_mangen::Man::new(tool.clone()).section("8").manual("Palisade").source(version());
        let mut text = Vec::new();
        page.render_title(&mut text)?;
        page.render_name_section(&mut text)?;
        page.render_synopsis_section(&mut text)?;
        page.render_description_section(&mut text)?;
        page.render_options_section(&mut text)?;
        text.extend_from_slice(describe::commands_section(&tool).as_bytes());
        text.extend_from_slice(texts::SEE_ALSO.as_bytes());
        write(&folder.join("man8"), &format!("{name}.8"), &text)?;
    }
    write(&folder.join("man8"), "palisaded.8", texts::ENGINE_PAGE.as_bytes())?;
    write(&folder.join("man5"), "drbd.conf.5", conf_page::page().as_bytes())
}

fn version() -> String {
    format!("palisade {}", env!("CARGO_PKG_VERSION"))
}

fn completions(folder: &Path, shell: Shell, file: fn(&str) -> String) -> std::io::Result<()> {
    for mut tool in tools() {
        let name = tool.get_name().to_owned();
        tool.build();
        let mut text = Vec::new();
        shell.generate(&tool, &mut text);
        text.extend_from_slice(texts::resources(shell, &name).as_bytes());
        write(folder, &file(&name), &text)?;
    }
    Ok(())
}
