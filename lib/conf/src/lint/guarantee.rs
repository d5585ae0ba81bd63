//! Whether a resource's options allow the guarantee (`docs/guarantee.md`). The engine asks the same of a running resource.

use std::collections::BTreeSet;

use super::Lint;
use super::resources::{ExpandedResource, leaves_constraint};
use super::rules;
use crate::model::Connection;
use crate::options::OptionList;

/// What a handler that can return 5 means for two nodes.
pub const UNCONFIRMED_FENCE: &str =
    "the guarantee ends when the fence-peer handler cannot reach the peer and assumes that it is dead";

pub(super) fn check(seen: &ExpandedResource<'_>, lint: &mut Lint<'_>) {
    if seen.body.hosts.len() < 2 {
        return;
    }
    if let Some((option, help)) = obstacle(seen) {
        seen.add(lint, rules::NO_GUARANTEE, option, "the guarantee does not apply with these options", help);
    } else if let Some(help) = unconfirmed_fence(&seen.body.options, &seen.body.handlers) {
        seen.add(lint, rules::NO_GUARANTEE, "fence-peer", UNCONFIRMED_FENCE, help);
    }
}

/// What to change, if the fence is a vote and the handler is known to return 5.
#[must_use]
pub fn unconfirmed_fence(options: &OptionList, handlers: &OptionList) -> Option<&'static str> {
    let is_vote = options.value("quorum").is_none_or(|quorum| quorum == "off");
    let handler = handlers.value("fence-peer").filter(|_| is_vote)?;
    if leaves_constraint(handler) && !handler.contains("--require-confirmed-peer") {
        return Some(
            "add '--require-confirmed-peer' to the handler; Palisade's crm-fence-peer.9.sh supports it",
        );
    }
    handler
        .contains("outdate-peer.sh")
        .then_some("add a third node and set 'quorum majority;', or use a fencing device")
}

/// The first option that is in the way, and what to change.
pub(super) fn obstacle(seen: &ExpandedResource<'_>) -> Option<(&'static str, &'static str)> {
    let options = &seen.body.options;
    let net = |option, values| seen.net_is(option, values).is_some();
    let sites = seen.body.sites();
    let remote = || seen.body.connections.iter().filter(|connection| connection.is_asynchronous());
    let largest = sites.iter().map(|site| sites.iter().filter(|other| *other == site).count()).max();
    let voters = largest.filter(|_| remote().next().is_some()).unwrap_or(sites.len());
    let is_within_site =
        |one: &Connection| one.hosts().map(|host| sites.get(host)).collect::<BTreeSet<_>>().len() == 1;
    let pair = voters == 2 && seen.volumes().all(|(_, volume)| !volume.is_diskless());
    let protected = match options.value("quorum").unwrap_or("off") {
        "majority" => voters > 2 || remote().next().is_none(),
        "off" => pair && net("fencing", &["resource-and-stonith"]),
        _ => false,
    };
    let protection = match pair {
        true => {
            "add a third node and set 'quorum majority;', or set 'fencing resource-and-stonith;' with quorum off"
        }
        false => "set 'quorum majority;' in 'options'",
    };
    let redundancy = options.value("quorum-minimum-redundancy").is_some_and(|value| value != "off");
    let abstains = seen.volumes().any(|(_, volume)| volume.tiebreaker == Some(false));
    let obstacles = [
        (
            net("protocol", &["B", "b"]) || voters < 2 || remote().any(is_within_site),
            "protocol",
            "set 'protocol C;' in 'net'",
        ),
        (
            remote().any(|one| one.net.value("fencing").is_some_and(|policy| policy != "dont-care")),
            "fencing",
            "set 'fencing dont-care;' in each connection with protocol A",
        ),
        (
            net("allow-two-primaries", &["yes"])
                && net("fencing", &["resource-only", "resource-and-stonith"]),
            "allow-two-primaries",
            "for live migration, use 'quorum majority;' without 'fencing'",
        ),
        (!protected, "quorum", protection),
        (redundancy, "quorum-minimum-redundancy", "remove 'quorum-minimum-redundancy'"),
        (abstains || net("tiebreaker", &["no"]), "tiebreaker", "remove 'tiebreaker no'"),
        (net("allow-remote-read", &["no"]), "allow-remote-read", "remove 'allow-remote-read no'"),
    ];
    obstacles.into_iter().find(|(applies, ..)| *applies).map(|(_, option, help)| (option, help))
}
