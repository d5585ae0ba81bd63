//! Manual pages: one for each tool, and one for each subcommand of `palisade`, such as `palisade-volume-create(8)`.

use std::io::{self, Write as _};
use std::path::Path;

use clap::Command;
use clap_mangen::Man;
use palisade_drbd_tools::texts::TOOLS;

use super::describe::{commands_section, escaped};
use super::{conf_page, write};
use crate::fence_agent;
use crate::help::{self, EXAMPLES, PLUMBING, texts};

/// The footer of each page.
pub const SOURCE: &str = concat!("palisade ", env!("CARGO_PKG_VERSION"));

/// Writes all pages into the `man5` and `man8` subdirectories.
pub fn write_all(directory: &Path, palisade: Command) -> io::Result<()> {
    let man8 = directory.join("man8");
    for tool in super::tools() {
        let text = head(&tool)? + &commands_section(&tool) + texts::SEE_ALSO;
        write(&man8, &format!("{}.8", tool.get_name()), text.as_bytes())?;
    }
    let unhide = |all, path: &&str| help::edit(all, path, |command| command.hide(false));
    let palisade = PLUMBING.iter().fold(palisade.bin_name("palisade"), unhide);
    let text = head(&palisade)? + &commands_section(&palisade) + &examples() + texts::SEE_ALSO;
    write(&man8, "palisade.8", text.as_bytes())?;
    let mut palisade = palisade.disable_help_subcommand(true);
    palisade.build();
    subcommand_pages(&palisade, &man8)?;
    write(
        &man8,
        "fence_palisade.8",
        (head(&fence_agent::request::describe())? + texts::SEE_ALSO).as_bytes(),
    )?;
    write(&man8, "palisaded.8", texts::ENGINE_PAGE.as_bytes())?;
    write(&directory.join("man5"), "drbd.conf.5", conf_page::page().as_bytes())
}

fn subcommand_pages(parent: &Command, man8: &Path) -> io::Result<()> {
    // The DRBD tools have their own pages, which are installed as `palisade-drbdadm` and so on.
    let is_tool = |command: &Command| TOOLS.iter().any(|(name, _)| *name == command.get_name());
    for command in parent.get_subcommands().filter(|command| !is_tool(command) && !command.is_hide_set()) {
        let mut text = head(command)?;
        if command.has_subcommands() {
            let mut list = Vec::new();
            page(command).render_subcommands_section(&mut list)?;
            text += &String::from_utf8_lossy(&list);
        }
        if let Some(notes) = command.get_after_help() {
            text += &format!(".SH NOTES\n{}\n", escaped(&notes.to_string()));
        }
        text += &format!(".SH SEE ALSO\n\\fB{}\\fR(8)\n", escaped(page_name(parent)));
        write(man8, &format!("{}.8", page_name(command)), text.as_bytes())?;
        subcommand_pages(command, man8)?;
    }
    Ok(())
}

fn page_name(command: &Command) -> &str {
    command.get_display_name().unwrap_or(command.get_name())
}

/// `make uninstall` recognises our pages by the name of the manual.
fn page(command: &Command) -> Man {
    // An empty date would be dropped, and the later fields would move up.
    Man::new(command.clone()).section("8").date(" ").manual("Palisade").source(SOURCE)
}

/// The sections from the title to the options.
fn head(command: &Command) -> io::Result<String> {
    let (page, mut text) = (page(command), Vec::new());
    page.render_title(&mut text)?;
    page.render_name_section(&mut text)?;
    // clap_mangen's synopsis omits the values of options.
    let usage = command.clone().render_usage().to_string();
    writeln!(text, ".SH SYNOPSIS\n{}", escaped(usage.trim_start_matches("Usage:").trim()))?;
    page.render_description_section(&mut text)?;
    page.render_options_section(&mut text)?;
    Ok(String::from_utf8_lossy(&text).into_owned())
}

fn examples() -> String {
    let example = |(purpose, command)| {
        format!(".PP\n{}:\n.PP\n.RS\n.nf\n{}\n.fi\n.RE\n", escaped(purpose), escaped(command))
    };
    EXAMPLES.iter().copied().map(example).fold(".SH EXAMPLES\n".to_owned(), |text, example| text + &example)
}
