//! Recognizes the copy of a deleted volume on a node that was restored from a backup.
//!
//! A newer volume may have the same name, nodes, minor and port, so the record keeps the identities of the deleted one. No command
//! removes such a copy unasked, because its data may be the reason for the restore.

use palisade_api::call;
use palisade_record::deletion::Deletion;
use palisade_volume::config::edit;
use palisade_volume::config::layout::identity_of;
use palisade_volume::storage;

use crate::{manager, tasks};

/// The identity of this node's copy of a volume.
pub fn identity(name: &str) -> Option<String> {
    let (_, text) = tasks::file(name).ok()?;
    // A hand-written file may be used again for a new volume, but that gets new metadata.
    identity_in(name, &text).or_else(|| {
        let uuid = storage::superblock(&tasks::own_disk_path(name).ok()??)?.device_uuid;
        (uuid != 0).then(|| format!("disk-{uuid:016x}"))
    })
}

fn identity_in(name: &str, text: &str) -> Option<String> {
    let marked = edit::identity(name, text);
    // Release 0.2 wrote no such line, but also a random secret.
    let secret = edit::value(name, text, "shared-secret").filter(|_| edit::is_generated(text));
    let found = marked.map(str::to_owned).or_else(|| Some(identity_of(secret?.trim_matches('"'))));
    found.filter(|_| edit::is_first(name, text))
}

/// The deletions of one name or of all, as far as this node knows them.
pub fn deletions(name: Option<&str>) -> Vec<Deletion> {
    manager::peek(&call::known_deletions(name)).unwrap_or_default()
}

/// Whether this node's resource is the leftover of one of these deletions.
pub fn is_here(name: &str, deletions: &[Deletion]) -> bool {
    let mut namesakes = deletions.iter().filter(|deletion| deletion.name == name).peekable();
    let found = namesakes.peek().and_then(|_| identity(name));
    found.is_some_and(|found| {
        namesakes.any(|deletion| deletion.has_returned(&palisade_os::hostname(), &found))
    })
}

pub fn describe(name: &str, node: &str) -> String {
    format!(
        "'{name}' is the leftover of a deleted volume, as after a restore of that node; remove it there with '{}'",
        remedy(name, node)
    )
}

pub fn remedy(name: &str, node: &str) -> String {
    format!("palisade volume delete {name} --on {node}")
}

#[cfg(test)]
mod tests {
    use super::*;
    use palisade_volume::config::edit::Edit;
    use palisade_volume::config::layout::{IDENTITY_MARK, Layout, Member};

    fn file(secret: &str) -> String {
        let member = |id, host: &str| Member {
            is_async: false,
            host: host.to_owned(),
            id,
            address: format!("10.0.0.{}", id + 1).parse().unwrap(),
            port: 7790,
            disk: Some("/dev/vg0/web".into()),
        };
        let (name, secret, members) =
            ("web".to_owned(), secret.to_owned(), vec![member(0, "alice"), member(1, "bob")]);
        Layout { name, bytes: 1 << 30, minor: 100, migrates: false, for_containers: false, secret, members }
            .text()
    }

    fn with_secret(text: &str) -> String {
        edit::apply("web", text, &[Edit::set("net", "shared-secret", "\"site\"")]).unwrap()
    }

    #[test]
    fn an_identity_belongs_to_one_volume_for_its_life() {
        let (text, newer) = (file("secret"), file("other"));
        let own = identity_in("web", &text);
        assert!(own.is_some());
        assert_eq!(identity_in("web", &with_secret(&text)), own);
        assert_ne!(identity_in("web", &with_secret(&newer)), own);

        let released = text.replace(IDENTITY_MARK, "# ");
        assert_eq!(identity_in("web", &released), own);
        assert_eq!(identity_in("web", edit::section("web", &text).unwrap()), None, "written by hand");
        assert_eq!(identity_in("mail", &(text + "resource mail { }")), None, "added by hand");
    }
}
