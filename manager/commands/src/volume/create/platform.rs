//! The options with which a platform's driver creates or clones a volume.

use std::collections::BTreeSet;

use anyhow::{Result, ensure};
use palisade_api::text::{InvalidText, Tag};
use palisade_remote::catalog;
use palisade_volume::config::edit::{self, Edit};
use palisade_volume::config::layout::Layout;

/// Short timeouts make false alarms likelier, so those must not cause I/O errors.
const FAST_FAILOVER: [(&str, &str, &str); 8] = [
    ("options", "on-no-quorum", "suspend-io"),
    ("options", "on-no-data-accessible", "suspend-io"),
    ("options", "on-suspended-primary-outdated", "force-secondary"),
    ("net", "ping-int", "2"),
    ("net", "ping-timeout", "15"),
    ("net", "timeout", "19"),
    // With the shorter timeout, a peer still gets the default of 42 s for a request.
    ("net", "ko-count", "22"),
    ("net", "connect-int", "2"),
];

#[derive(Clone, Debug, Default, clap::Args)]
#[group(id = "platform")]
pub struct Options {
    /// Notice a lost node within 4 seconds; a Primary that is cut off waits, and fails its I/O only if it was replaced
    #[arg(long)]
    fast_failover: bool,
    /// Notes for programs that use the API, such as owner=shop
    #[arg(long, value_delimiter = ',', value_name = "TAG,TAG", value_parser = parse_tag)]
    tags: Vec<String>,
}

fn parse_tag(text: &str) -> Result<String, InvalidText> {
    Tag::try_from(text.to_owned()).map(|tag| tag.to_string())
}

impl Options {
    pub fn tags(&self) -> BTreeSet<String> {
        self.tags.iter().cloned().collect()
    }

    /// Adds the settings to the file of a new volume.
    pub fn apply(&self, name: &str, text: String) -> Result<String> {
        if !self.fast_failover {
            return Ok(text);
        }
        edit::apply(
            name,
            &text,
            &FAST_FAILOVER.map(|(section, option, value)| Edit::set(section, option, value)),
        )
    }

    /// Fails if an existing volume lacks what was given.
    pub fn check(&self, layout: &Layout, text: &str) -> Result<()> {
        let name = &layout.name;
        let is_fast = FAST_FAILOVER.iter().all(|(_, option, _)| edit::has_option(name, text, option));
        ensure!(is_fast || !self.fast_failover, "'{name}' was created without --fast-failover");
        ensure!(
            self.tags.is_empty() || self.tags().is_subset(&catalog::find(layout)?.tags),
            "'{name}' does not have these --tags"
        );
        Ok(())
    }
}
