//! Commands that set something up or change it.
//!
//! | command | module |
//! | --- | --- |
//! | `palisade cluster` | [`cluster`] |
//! | `palisade service` | [`service`] |
//! | `palisade node` | [`node`] |
//! | `palisade manager`, `palisade job` | [`manager`] |
//! | `fence_palisade` | [`fence_agent`] |
//! | `palisade volume` | [`volume`], one file for each subcommand |
//! | `palisade config apply`, `palisade config export` | [`apply`] |
//! | `palisade backup` | [`backup`]; [`recover`] also needs `apply` |
//! | `palisade snapshots view` | [`view`] |
//! | `palisade volume scrub` | [`scrub`] |
//! | `palisade volume split-brain` | [`split_brain`] |
//! | `palisade cluster tls` | [`tls`] |
//! | `palisade upgrade` | [`upgrade`] |
//! | `palisade upgrade engine` | [`upgrade_engine`] |
//!
//! They reach the other nodes through [`palisade_remote`]. On each node, [`serve`] passes their tasks to [`palisade_node`].
#![allow(missing_docs, reason = "internal to the program palisade")]
#![deny(clippy::print_stdout, clippy::print_stderr)]

pub mod apply;
pub mod backup;
pub mod cluster;
pub mod fence_agent;
pub mod manager;
pub mod node;
pub mod recover;
pub mod scrub;
pub mod serve;
pub mod service;
pub mod split_brain;
pub mod tls;
pub mod upgrade;
pub mod upgrade_engine;
pub mod view;
pub mod volume;

use std::collections::BTreeSet;
use std::time::Duration;

use palisade_remote::{catalog, dry_run};
use palisade_ui::{journal, notice};

/// Fails for each name that is a known node's, but with another case, or with or without its domain. It would count as a second
/// node, and the command would wait for its own lock.
fn check_spelling<'n>(
    given: impl IntoIterator<Item = &'n String>,
    known: &BTreeSet<String>,
) -> anyhow::Result<()> {
    let error = |name: &String| {
        let right = known.iter().find(|known| palisade_conf::hostnames_equal(known, name))?;
        Some(anyhow::anyhow!("{name}: that node is named '{right}'; use that name"))
    };
    given
        .into_iter()
        .filter(|name| !known.contains(*name))
        .filter_map(error)
        .collect::<palisade_ui::Errors>()
        .check()
}

/// How long a node that is down delays a prompt.
const PROMPT_TIMEOUT: Duration = Duration::from_secs(2);

fn needs_confirmation() -> bool {
    !journal::is_unattended() && !dry_run::is_enabled()
}

/// Asks for a word, which nobody types by mistake. The answer does not hold for a new volume that takes the name of one of
/// `volumes` meanwhile.
fn confirmed(question: &str, word: &str, volumes: &[&str]) -> bool {
    if !needs_confirmation() {
        return true;
    }
    if !palisade_ui::is_interactive() {
        notice("Standard input is not a terminal; use --yes to confirm.");
        return false;
    }
    let ids = || -> BTreeSet<(String, String)> {
        let all = catalog::current().unwrap_or_default().into_iter();
        all.filter(|one| volumes.contains(&one.name.as_str())).map(|one| (one.name, one.id)).collect()
    };
    let before = ids();
    if !palisade_ui::ask(&format!("{question}: ")).is_ok_and(|line| line.trim() == word) {
        return false;
    }
    let new = &ids() - &before;
    new.iter().for_each(|(name, _)| notice(&format!("Another volume named '{name}' was created meanwhile.")));
    new.is_empty()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn another_spelling_of_a_node_is_not_a_new_node() {
        let known = ["alice.example.test", "bob"].map(str::to_owned).into();
        let check = |name: &str| check_spelling([&name.to_owned()], &known);
        assert!(["bob", "dave", "alice.other.test"].into_iter().all(|name| check(name).is_ok()));
        assert!(["Bob", "bob.example.test"].into_iter().all(|name| check(name).is_err()));
        assert!(check("alice").unwrap_err().to_string().contains("'alice.example.test'"));
    }
}
