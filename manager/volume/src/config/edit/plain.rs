//! Reads the options of a resource that has nothing but what the commands of `palisade volume` write.

use anyhow::{Result, bail};
use palisade_conf::options::SetOption;

use super::statement::{self, Statement};
use super::{links, parse, tokens};
use crate::config::layout::Layout;
use crate::config::options_of;

/// The options of the resource itself. Fails if these and its [`Layout`] are not all that it has.
pub fn plain_options(name: &str, text: &str) -> Result<Vec<SetOption>> {
    let resource = parse(name, text)?;
    let layout = Layout::of(&resource)?;
    let words = |text: &str| Vec::from_iter(tokens(text).into_iter().map(|(word, _)| word));
    let mut written = Vec::new();
    for member in &layout.members {
        written.push(words(&member.section(0, layout.minor)));
        written.extend(layout.members.iter().map(|other| words(&links::section(&member.host, &other.host))));
    }
    let is_plain = |one: &Statement<'_>| {
        ["options", "net", "disk", "handlers", "startup", "protocol"].iter().any(|section| one.is(section))
            || one.is("connection-mesh") && one.children().iter().all(|child| child.is("hosts"))
            || written.contains(&words(text.get(one.span.clone()).unwrap_or_default()))
    };
    let tokens = tokens(text);
    if let Some(other) = statement::of_resource(name, &tokens)?.iter().find(|one| !is_plain(one)) {
        bail!("its section '{}' was edited by hand", Vec::from_iter(other.words()).join(" "));
    }
    Ok(options_of(&resource.body).cloned().collect())
}
