//! Chooses the replica whose snapshot is restored. It never guesses between snapshots that may differ.
//!
//! A tag proves that a replica was current when its snapshot was taken. Earlier releases wrote none, and took snapshots of
//! stale and Inconsistent replicas too. For those, the metadata inside the snapshot decides.

use anyhow::{Context, Result, anyhow, bail, ensure};
use palisade_node::snapshot::Task;
use palisade_node::snapshot::contents::{Contents, Data};
use palisade_remote::view::View;
use palisade_ui::Errors;
use palisade_volume::storage::snapshots::Snapshot;

use super::compare;
use crate::volume::restore::Source;

/// `from` is the administrator's choice. `check` fails for a node that cannot do the restore.
pub fn choose(
    view: &View,
    copies: Vec<(String, Snapshot)>,
    from: Option<&str>,
    check: impl Fn(&str) -> Result<()>,
) -> Result<Source> {
    confirmed(view, copies, from, check).map(|(source, _)| source)
}

/// As [`choose`], with all usable nodes whose copies equal the chosen one.
pub fn confirmed(
    view: &View,
    copies: Vec<(String, Snapshot)>,
    from: Option<&str>,
    check: impl Fn(&str) -> Result<()>,
) -> Result<(Source, Vec<String>)> {
    let mut reasons = Errors::default();
    let mut probed = Vec::new();
    let label = copies.first().map_or_default(|(_, copy)| copy.label.clone());
    for (node, copy) in copies.into_iter().filter(|(node, _)| from.is_none_or(|from| from == node)) {
        let task = Task::Probe { name: view.name().to_owned(), label: copy.label };
        probed.extend(reasons.ok(view.nodes.get(&node)?.request(&task.into())).map(|found| (node, found)));
    }
    if let Some(from) = from.filter(|_| probed.is_empty() && reasons.is_empty()) {
        bail!("{from} is unreachable or lacks the snapshot; see 'palisade snapshots list {}'", view.name());
    }
    let mut usable = trusted(&probed, from.is_some(), &mut reasons)?;
    let witnesses = view.nodes.only(|host| usable.iter().any(|(node, _)| node == host));
    usable.retain(|(node, _)| {
        reasons.ok(check(node).with_context(|| format!("cannot restore from {node}"))).is_some()
    });
    let Some((_, first)) = usable.first() else { return Err(reasons.into()) };
    let rejected = compare::rejected(&witnesses, view.name(), &label, first.bytes)?;
    usable.retain(|(node, _)| !rejected.contains_key(node));
    let Some((node, Contents { bytes, data })) = usable.first() else {
        reasons.extend(rejected.into_values());
        return Err(reasons
            .and(anyhow!("--from NODE restores a node's snapshot without comparing it"))
            .into());
    };
    Errors::from_iter(rejected.into_values()).warn();
    let source = Source {
        node: node.clone(),
        bytes: *bytes,
        is_size_known: *data != Data::Unknown,
        backup: None,
        allows_damage: false,
    };
    Ok((source, usable.iter().map(|(node, _)| node.clone()).collect()))
}

/// The snapshots that have the point in time of their label. Why the others do not is added to `reasons`.
fn trusted<'p>(
    probed: &'p [(String, Contents)],
    is_chosen: bool,
    reasons: &mut Errors,
) -> Result<Vec<&'p (String, Contents)>> {
    let has_successor = |own: &u64| {
        probed.iter().any(|(_, other)| {
            matches!(&other.data, Data::Generation { uuid, ancestors } if uuid != own && ancestors.contains(own))
        })
    };
    let mut trusted = Vec::new();
    for copy @ (node, contents) in probed {
        let doubt = match &contents.data {
            Data::Inconsistent => Some("the replica was Inconsistent when the snapshot was taken".to_owned()),
            _ if is_chosen => None,
            Data::Tagged(_) => None,
            Data::Generation { uuid, .. } if !has_successor(uuid) => None,
            Data::Generation { .. } | Data::Outdated => Some(format!(
                "the replica had old data when the snapshot was taken; --from {node} restores that"
            )),
            Data::OfEarlierDisk => Some(format!(
                "the snapshot is of an earlier disk, perhaps of a deleted volume; --from {node} restores it anyway"
            )),
            Data::Unknown => Some(format!(
                "cannot tell whether the snapshot is complete; --from {node} restores it anyway"
            )),
        };
        match doubt {
            Some(doubt) => reasons.push(anyhow!("{node}: {doubt}")),
            None => trusted.push(copy),
        }
    }
    let is_same = |a: &Data, b: &Data| match (a, b) {
        (Data::Generation { uuid: a, .. }, Data::Generation { uuid: b, .. }) => a == b,
        _ => a == b,
    };
    let nodes: Vec<&str> = trusted.iter().map(|(node, _)| node.as_str()).collect();
    ensure!(
        trusted.iter().zip(trusted.iter().skip(1)).all(|((_, a), (_, b))| is_same(&a.data, &b.data)),
        "the snapshots on {} are of different points in time; choose one with --from",
        nodes.join(" and ")
    );
    Ok(trusted)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The nodes that are trusted, of those named `a`, `b`, …
    fn chosen(data: &[Data], is_chosen: bool) -> Result<String> {
        let of = |(data, node): (&Data, char)| (node.to_string(), Contents { bytes: 1, data: data.clone() });
        let probed: Vec<_> = data.iter().zip('a'..).map(of).collect();
        Ok(trusted(&probed, is_chosen, &mut Errors::default())?
            .iter()
            .map(|(node, _)| node.as_str())
            .collect())
    }

    #[test]
    fn only_snapshots_of_current_replicas_are_trusted() {
        let generation = |uuid, ancestor| Data::Generation { uuid, ancestors: vec![ancestor] };
        assert_eq!(chosen(&[Data::Tagged(1), Data::Tagged(1)], false).unwrap(), "ab");
        assert_eq!(chosen(&[generation(2, 0), generation(4, 2), generation(4, 0)], false).unwrap(), "bc");
        assert_eq!(
            chosen(&[Data::Inconsistent, Data::Outdated, Data::Unknown, generation(2, 2)], false).unwrap(),
            "d"
        );
        for differing in [
            [Data::Tagged(1), Data::Tagged(2)],
            [generation(4, 2), generation(6, 2)],
            [Data::Tagged(2), generation(2, 0)],
        ] {
            assert!(chosen(&differing, false).unwrap_err().to_string().contains("--from"));
        }
        let named =
            [Data::Outdated, Data::Unknown, Data::Inconsistent].map(|data| chosen(&[data], true).unwrap());
        assert_eq!(named, ["a", "a", ""]);
    }
}
