//! Renames a volume on this node. It never replaces a disk or a file that has the new name.

use std::path::Path;

use anyhow::{Result, anyhow, ensure};
use palisade_api::holders;
use palisade_control::vhost;
use palisade_metadata::{note, vote_file};
use palisade_os::file;
use palisade_volume::config::{self, edit, layout};
use palisade_volume::storage::Disk;
use serde::{Deserialize, Serialize};

use crate::snapshot::schedule;
use crate::state::is_in_use;
use crate::{backup, degraded, intent, inventory, remove, tasks, tool};

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Rename {
    pub volume: String,
    pub new: String,
    /// The [words](edit::words) of the resource.
    pub before: Vec<String>,
    /// Each replica's disk under the old name. LVM cannot tell its pool once it is renamed.
    pub disks: Vec<(String, Disk)>,
}

/// Fails if this node cannot rename the volume. Returns its disk.
pub fn check_here(name: &str, new: &str) -> Result<Option<Disk>> {
    let (path, text) = tasks::file(name)?;
    ensure!(
        edit::is_generated(&text)
            && path == inventory::file_of(name)
            && edit::without_resource(name, &text)?.is_none(),
        "{} is not as 'palisade volume create' wrote it; rename '{name}' manually",
        path.display()
    );
    renamed(name, new, &text)?;
    check_name_is_free(new)?;
    // This also finds the resources that refer to it.
    remove::check(name)?;
    let disk = tasks::own_disk_path(name)?.map(|path| Disk::at(&path)).transpose()?;
    if let Some(disk) = &disk {
        ensure!(
            disk.name == name,
            "{} is not named after '{name}'; rename it manually",
            disk.path().display()
        );
        let target = disk.named(new);
        target.check_name()?;
        let is_configured = !inventory::users(config::configuration()?.as_ref(), &target.path()).is_empty();
        ensure!(
            !target.exists()? && !is_configured,
            "{} already exists; choose another name",
            target.path().display()
        );
        ensure!(
            crate::snapshot::list(name)?.1.is_empty(),
            "'{name}' has snapshots; see 'palisade snapshots list {name}', and delete them first"
        );
    }
    ensure!(
        schedule::read(name)?.is_none(),
        "'{name}' has a snapshot schedule; run 'palisade snapshots schedule {name} --off' first"
    );
    ensure!(backup::settings::read(name)?.is_none(), "'{name}' has backups, which are stored under its name");
    ensure!(!holders::is_held(name), "a container engine refers to '{name}'");
    Ok(disk)
}

fn check_name_is_free(new: &str) -> Result<()> {
    let is_configured = config::configuration()?.is_some_and(|config| config.resource(new).is_some());
    ensure!(
        !is_configured && intent::read(new)?.is_none(),
        "resource '{new}' already exists; choose another name"
    );
    inventory::name_conflict(new).map_or(Ok(()), |why| Err(anyhow!(why)))
}

/// Renames the volume on this node. Every step can be repeated.
pub fn apply(Rename { volume: name, new, before, disks }: &Rename) -> Result<()> {
    let has_words = |of: &str| {
        let words = tasks::file(of).ok().and_then(|(_, text)| edit::words(of, &text).ok());
        let expected = before.iter().map(|word| renamed_word(name, of, word).unwrap_or_else(|| word.clone()));
        words.is_some_and(|words| words.into_iter().eq(expected))
    };
    if !has_words(new) {
        ensure!(
            has_words(name),
            "the file of '{name}' is not the one that this change was made for; rename it by hand if that is still wanted, then run 'palisade node forget {} --volume {name}'",
            palisade_os::hostname()
        );
        check_name_is_free(new)?;
        let own = disks.iter().find(|(node, _)| config::is_local(node));
        stop_and_rename(name, new, own.map(|(_, disk)| disk))?;
    }
    let (path, _) = tasks::file(new)?;
    if path != inventory::file_of(new) {
        file::rename(&path, &inventory::file_of(new))?;
    }
    degraded::rename(name, new)?;
    let is_reloaded =
        tasks::own_disk_path(new)?.is_none() && tool::state(new)?.is_none() && tool::reload_tiebreaker()?;
    tool::start_at_boot(new)?;
    if is_reloaded {
        return Ok(());
    }
    tool::drbdadm(&["adjust", new]).map(drop)
}

fn stop_and_rename(name: &str, new: &str, disk: Option<&Disk>) -> Result<()> {
    if let Some(state) = tool::after_probes(|| tool::state(name))? {
        ensure!(!is_in_use(&state), "'{name}' is in use; unmount it or stop its users there");
        tool::drbdsetup(&["down", name])?;
    }
    tool::systemctl("disable", name)?;
    disk.iter().try_for_each(|disk| disk.rename(new))?;
    let (users, new_users) = (vhost::user_file(name), vhost::user_file(new));
    if file::exists(&users) && !file::exists(&new_users) {
        file::rename(&users, &new_users)?;
    }
    crate::remove::set_guest_users_aside(name)?;
    // A later volume of the old name has a past of its own. The replicas readmit a diskless node that has no votes.
    let _ = file::remove(&note::history_of(name));
    let _ = vote_file::remove(&vote_file::path_of(name));
    let (path, text) = tasks::file(name)?;
    Ok(file::edit(&path, renamed(name, new, &text)?)?)
}

/// The path of a disk under the new name, or that name itself. `None` for any other word.
fn renamed_word(name: &str, new: &str, word: &str) -> Option<String> {
    let path = Path::new(word);
    (path.file_name()? == name).then(|| path.with_file_name(new).display().to_string())
}

/// The file with the new name, for the resource and for its disks.
fn renamed(name: &str, new: &str, text: &str) -> Result<String> {
    let mut result = text.to_owned();
    for pair in edit::tokens(text).windows(2).rev() {
        if let [(keyword, _), (word, at)] = pair
            && let Some(word) = renamed_word(name, new, word)
        {
            // `apply` recognises a renamed file by these words, so no other may look like them.
            ensure!(
                matches!(keyword.as_str(), "resource" | "disk"),
                "'{name}' also occurs after '{keyword}' in its file; rename it manually"
            );
            result.replace_range(at.clone(), &layout::quoted(&word));
        }
    }
    let result = result.replacen(&format!("drbdadm adjust {name}'"), &format!("drbdadm adjust {new}'"), 1);
    edit::read(new, &result).map(|_| result)
}

#[cfg(test)]
mod tests {
    use super::*;

    const TEXT: &str = "# run 'drbdadm adjust web'. The web site.\nresource \"web\" {\n    device minor 100; meta-disk internal;\n    \
        on alice { node-id 0; address 10.0.0.1:7790; disk \"/srv/web/web\"; }\n    \
        on bob { node-id 1; address 10.0.0.2:7790; disk none; }\n}\n";

    #[test]
    fn only_the_resource_and_its_disks_get_the_new_name() {
        let expected =
            TEXT.replace("adjust web", "adjust www").replace("\"web\"", "\"www\"").replace("b/web", "b/www");
        assert_eq!(renamed("web", "www", TEXT).unwrap(), expected);
        let error = renamed("web", "www", &TEXT.replace("on bob", "on web")).unwrap_err().to_string();
        assert!(error.contains("also occurs after 'on'"), "{error}");
    }
}
