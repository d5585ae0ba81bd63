//! Rules about combinations of options within a resource, and about resources that wait for each other.

use std::collections::{BTreeMap, BTreeSet};

use super::rules::{self, Rule};
use super::tree::Span;
use super::{Finding, Lint};
use crate::check::resync_after;
use crate::model::{Body, Config, Host, HostKind, Resource, Volume};
use crate::options::engine::{Setting, done_without, refused};
use crate::options::{Class, Kind, OptionList};

/// A resource with its inherited settings expanded.
pub(super) struct ExpandedResource<'a> {
    pub resource: &'a Resource,
    pub body: Body,
}

impl<'a> ExpandedResource<'a> {
    pub fn all(config: &'a Config) -> impl Iterator<Item = Self> {
        let resources = config.resources.iter();
        resources.filter_map(|resource| Some(Self { resource, body: resource.expanded().ok()? }))
    }

    /// Options of each connection, or of the resource where there is none.
    fn nets(&self) -> impl Iterator<Item = &OptionList> {
        let connections = &self.body.connections;
        let alone = connections.is_empty().then_some(&self.body.net);
        connections.iter().map(|connection| &connection.net).chain(alone)
    }

    /// Whether any connection has an option at one of some values.
    pub fn net_is(&self, option: &str, values: &[&str]) -> Option<String> {
        let mut found = self.nets().filter_map(|net| net.value(option));
        found.find(|value| values.contains(value)).map(str::to_owned)
    }

    /// Whether any connection sets an option at all.
    pub fn net_has(&self, option: &str) -> bool {
        self.nets().any(|net| net.value(option).is_some_and(|value| !value.is_empty()))
    }

    /// What the first connection that sets an option says.
    pub fn net_value(&self, option: &str) -> Option<String> {
        self.nets().filter_map(|net| net.value(option)).find(|value| !value.is_empty()).map(str::to_owned)
    }

    /// The place of a setting, else of the resource.
    pub fn place(&self, lint: &Lint<'_>, option: &str) -> Option<Span> {
        let statement = lint.tree.setting(&self.resource.name, option);
        let statement = statement.or_else(|| lint.tree.resource(&self.resource.name))?;
        let (first, last) = (statement.words.first()?, statement.words.last()?);
        Some(Span { bytes: first.place.bytes.start..last.place.bytes.end, ..first.place.clone() })
    }

    pub fn add(&self, lint: &mut Lint<'_>, rule: &'static Rule, option: &str, message: &str, help: &str) {
        let place = self.place(lint, option);
        let message = format!("resource '{}': {message}", self.resource.name);
        lint.add(Finding::anywhere(rule, place.as_ref(), message).help(help.to_owned()));
    }

    pub fn volumes(&self) -> impl Iterator<Item = (&Host, &Volume)> {
        self.body.hosts.iter().flat_map(|host| host.volumes.iter().map(move |volume| (host, volume)))
    }

    pub fn fencing(&self) -> Option<String> {
        self.net_is("fencing", &["resource-only", "resource-and-stonith"])
    }

    pub fn fence_handler(&self) -> Option<&str> {
        let handlers = &self.body.handlers;
        handlers.value("fence-peer").or_else(|| handlers.value("outdate-peer"))
    }
}

type Check = fn(&ExpandedResource<'_>, &mut Lint<'_>);

const CHECKS: &[Check] = &[
    dual_primary,
    fencing,
    quorum,
    super::guarantee::check,
    waiting_times,
    network_timeouts,
    integrity,
    split_brain,
    secrets,
    flushes,
    pull_ahead,
    congestion,
    clamped,
    node_ids,
    loopback,
    stacked,
    proxies,
    unsupported,
];

pub(super) fn check(config: &Config, lint: &mut Lint<'_>) {
    for seen in ExpandedResource::all(config) {
        for check in CHECKS {
            check(&seen, lint);
        }
    }
    resync_loops(config, lint);
}

fn dual_primary(seen: &ExpandedResource<'_>, lint: &mut Lint<'_>) {
    if seen.net_is("allow-two-primaries", &["yes"]).is_none() {
        return;
    }
    // With the guarantee, the second Primary writes through the first.
    if seen.net_is("fencing", &["resource-and-stonith"]).is_none()
        && super::guarantee::obstacle(seen).is_some()
    {
        let help = "set 'fencing resource-and-stonith;' in 'net', configure a fence-peer handler, and enable \
            STONITH in the cluster";
        let message = "two primaries are allowed without 'fencing resource-and-stonith'".to_owned();
        seen.add(lint, rules::DUAL_PRIMARY_FENCING, "allow-two-primaries", &message, help);
    }
    let shared = seen.nets().filter(|net| net.value("allow-two-primaries") == Some("yes"));
    if let Some(protocol) =
        shared.filter_map(|net| net.value("protocol")).find(|one| ["A", "B", "a", "b"].contains(one))
    {
        let message = format!("two primaries are allowed with protocol {protocol}");
        seen.add(lint, rules::DUAL_PRIMARY_PROTOCOL, "protocol", &message, "set 'protocol C;' in 'net'");
    }
    let quorum = seen.body.options.value("quorum").unwrap_or("off");
    if quorum == "off" && seen.body.hosts.len() > 2 {
        let message = "two primaries are allowed with three or more nodes, but quorum is off".to_owned();
        let help = "set 'quorum majority;' in 'options'";
        seen.add(lint, rules::DUAL_PRIMARY_QUORUM, "allow-two-primaries", &message, help);
    }
    if let Some(value) = seen.net_is("after-sb-2pri", &["violently-as0p"]) {
        let message = format!("'after-sb-2pri {value}' discards the writes of a running Primary");
        let help = "set 'after-sb-2pri disconnect;' and let fencing prevent the split brain";
        seen.add(lint, rules::DUAL_PRIMARY_SPLIT_BRAIN, "after-sb-2pri", &message, help);
    }
}

/// Programs of a handler that leave a constraint behind.
pub(super) fn leaves_constraint(handler: &str) -> bool {
    handler.contains("crm-fence-peer")
}

fn fencing(seen: &ExpandedResource<'_>, lint: &mut Lint<'_>) {
    let handler = seen.fence_handler();
    match (seen.fencing(), handler) {
        (Some(policy), None) => {
            let message = format!("'fencing {policy}' is set, but there is no fence-peer handler");
            let help = "set 'fence-peer' in 'handlers'; under Pacemaker, use crm-fence-peer.9.sh";
            seen.add(lint, rules::FENCING_WITHOUT_HANDLER, "fencing", &message, help);
        }
        (None, Some(_)) => {
            let message = "a fence-peer handler is set, but fencing is dont-care".to_owned();
            let help = "set 'fencing resource-only;' or 'resource-and-stonith' in 'net'";
            seen.add(lint, rules::HANDLER_WITHOUT_FENCING, "fence-peer", &message, help);
        }
        _ => {}
    }
    let unfences = ["unfence-peer", "after-resync-target"].iter().any(|name| {
        seen.body.handlers.value(name).is_some_and(|handler| handler.contains("crm-unfence-peer"))
    });
    if handler.is_some_and(leaves_constraint) && !unfences {
        let message = "the fence-peer handler creates a constraint that no handler removes".to_owned();
        let help = "set 'unfence-peer' in 'handlers' to crm-unfence-peer.9.sh";
        seen.add(lint, rules::FENCING_WITHOUT_UNFENCE, "fence-peer", &message, help);
    }
    if seen.fencing().is_some()
        && handler.is_some_and(leaves_constraint)
        && lint.facts.cluster_links() == Some(1)
    {
        let message = "the fence-peer handler depends on Corosync, which has only one link".to_owned();
        let help = "add a second Corosync link that is independent of the replication network";
        seen.add(lint, rules::SINGLE_LINK_FENCING, "fencing", &message, help);
    }
}

fn quorum(seen: &ExpandedResource<'_>, lint: &mut Lint<'_>) {
    let options = &seen.body.options;
    let quorum = options.value("quorum").unwrap_or("off");
    if quorum == "off" {
        for option in ["on-no-quorum", "quorum-minimum-redundancy"] {
            if options.value(option).is_some_and(|value| value != "off") {
                let message = format!("'{option}' is set, but quorum is off");
                seen.add(
                    lint,
                    rules::QUORUM_OFF,
                    option,
                    &message,
                    "set 'quorum majority;' in 'options', or remove it",
                );
            }
        }
    } else if seen.body.hosts.len() == 2 && matches!(quorum, "majority" | "all" | "2") {
        let message = format!("with 'quorum {quorum}' and two nodes, quorum is lost when either node fails");
        let help = "add a diskless third node as a tiebreaker ('disk none;'), or use fencing instead";
        seen.add(lint, rules::QUORUM_TWO_NODES, "quorum", &message, help);
    }
}

fn number(list: &OptionList, name: &str) -> Option<u64> {
    match list.get(name)?.canonical() {
        Ok(crate::options::Canonical::Number(number)) => Some(number),
        _ => None,
    }
}

fn waiting_times(seen: &ExpandedResource<'_>, lint: &mut Lint<'_>) {
    // Zero waits for ever.
    let time = |name| number(&seen.body.startup, name).filter(|time| *time > 0);
    for (shorter, longer) in
        [("degr-wfc-timeout", "wfc-timeout"), ("outdated-wfc-timeout", "degr-wfc-timeout")]
    {
        if let (Some(short), Some(long)) = (time(shorter), time(longer))
            && short > long
        {
            let message = format!("{shorter} {short} is longer than {longer} {long}");
            let help = format!("set '{shorter}' to at most {long}");
            seen.add(lint, rules::WFC_ORDER, shorter, &message, &help);
        }
    }
}

fn network_timeouts(seen: &ExpandedResource<'_>, lint: &mut Lint<'_>) {
    const DEFAULT_TIMEOUT: u64 = 60;
    const DEFAULT_INTERVAL: u64 = 10;
    for net in seen.nets() {
        let timeout = number(net, "timeout").unwrap_or(DEFAULT_TIMEOUT);
        for interval in ["connect-int", "ping-int"] {
            let seconds = number(net, interval).unwrap_or(DEFAULT_INTERVAL);
            if timeout >= seconds * 10 {
                let set = if net.value("timeout").is_some() { "timeout" } else { interval };
                let message = format!(
                    "timeout {timeout} (tenths of a second) is not shorter than {interval} {seconds} (seconds)"
                );
                let help = format!("set 'timeout' below {}, or increase '{interval}'", seconds * 10);
                seen.add(lint, rules::TIMEOUT_ORDER, set, &message, &help);
            }
        }
    }
}

fn integrity(seen: &ExpandedResource<'_>, lint: &mut Lint<'_>) {
    if seen.net_has("data-integrity-alg") {
        let message = "'data-integrity-alg' is enabled".to_owned();
        let help = "enable it for a few days of testing only; 'verify-alg' with a weekly verify also detects \
            corruption";
        seen.add(lint, rules::INTEGRITY_LEFT_ON, "data-integrity-alg", &message, help);
    }
}

fn split_brain(seen: &ExpandedResource<'_>, lint: &mut Lint<'_>) {
    for (option, bad) in [
        (
            "after-sb-0pri",
            [
                "discard-younger-primary",
                "discard-older-primary",
                "discard-least-changes",
                "discard-local",
                "discard-remote",
            ]
            .as_slice(),
        ),
        ("after-sb-1pri", &["violently-as0p"]),
        ("rr-conflict", &["violently"]),
    ] {
        if let Some(value) = seen.net_is(option, bad) {
            let message = format!("'{option} {value}' discards changes without confirmation");
            let help = match option {
                "after-sb-0pri" => {
                    "use 'discard-zero-changes', which only resolves a split brain when no data would be lost"
                }
                "after-sb-1pri" => "use 'consensus' or 'disconnect'",
                _ => "use 'disconnect'",
            };
            seen.add(lint, rules::SPLIT_BRAIN_DISCARDS, option, &message, help);
        }
    }
}

fn secrets(seen: &ExpandedResource<'_>, lint: &mut Lint<'_>) {
    for net in seen.nets() {
        let has = |name| net.value(name).is_some_and(|value| !value.is_empty());
        let (set, other, help) = match (has("shared-secret"), has("cram-hmac-alg")) {
            (true, false) => ("shared-secret", "cram-hmac-alg", "set 'cram-hmac-alg sha256;' in 'net'"),
            (false, true) => ("cram-hmac-alg", "shared-secret", "set 'shared-secret' in 'net'"),
            _ => continue,
        };
        let message = format!("'{set}' is set, but '{other}' is not");
        // The value stays out of the underlined text.
        let place = lint.tree.setting(&seen.resource.name, set).and_then(|s| s.words.first());
        let place = place.map(|word| word.place.clone()).or_else(|| seen.place(lint, set));
        let message = format!("resource '{}': {message}", seen.resource.name);
        lint.add(Finding::anywhere(rules::SECRET_UNUSED, place.as_ref(), message).help(help.to_owned()));
    }
}

fn flushes(seen: &ExpandedResource<'_>, lint: &mut Lint<'_>) {
    let off = |name: &str| seen.volumes().any(|(_, volume)| volume.options.attach.value(name) == Some("no"));
    for option in ["disk-flushes", "md-flushes"] {
        if off(option) {
            let message = format!("'{option}' is disabled");
            let help = "keep it enabled unless every controller has a battery-backed write cache";
            seen.add(lint, rules::FLUSHES_OFF, option, &message, help);
        }
    }
}

fn pull_ahead(seen: &ExpandedResource<'_>, lint: &mut Lint<'_>) {
    for net in seen.nets() {
        let protocol = net.value("protocol").unwrap_or("C");
        if net.value("on-congestion") == Some("pull-ahead") && !protocol.eq_ignore_ascii_case("A") {
            let message = format!("'on-congestion pull-ahead' requires protocol A, not {protocol}");
            seen.add(
                lint,
                rules::PULL_AHEAD_PROTOCOL,
                "on-congestion",
                &message,
                "set 'protocol A;', or remove it",
            );
        }
    }
}

/// Bytes on their way to a peer that the engine and the sockets of both sides hold at most, if their options have defaults.
const ON_THE_WAY_MAX: u64 = 64 << 20;
/// `memlimit` of a proxy that has none.
const MEMLIMIT: u64 = 64 << 20;

/// Whether `on-congestion` can ever have an effect.
fn congestion(seen: &ExpandedResource<'_>, lint: &mut Lint<'_>) {
    let slots = |volume: &Volume| number(&volume.options.attach, "al-extents").unwrap_or(1237);
    let slots = seen.volumes().map(|(_, volume)| slots(volume)).max().unwrap_or(1237);
    let memlimit = number(&seen.body.proxy.options, "memlimit").filter(|bytes| *bytes > 0);
    let buffer = if seen.resource.has_proxies() { memlimit.unwrap_or(MEMLIMIT) } else { 0 };
    for net in seen.nets() {
        let is_a = net.value("protocol").is_some_and(|protocol| protocol.eq_ignore_ascii_case("A"));
        if !is_a || !matches!(net.value("on-congestion"), Some("pull-ahead" | "disconnect")) {
            continue;
        }
        let bytes = |name: &str, unit: u64| number(net, name).unwrap_or(0).saturating_mul(unit);
        let fill = bytes("congestion-fill", 512);
        let sockets = bytes("sndbuf-size", 1) + bytes("rcvbuf-size", 1) + bytes("max-buffers", 4096);
        let most = buffer.saturating_add(ON_THE_WAY_MAX + sockets);
        if fill > most {
            let message = format!(
                "'congestion-fill' is {} MiB, but at most {} MiB can be in flight",
                fill >> 20,
                most >> 20
            );
            let help = match buffer {
                0 => "set 'congestion-fill 16M', or use a proxy".to_owned(),
                _ => format!("set it to 90% of 'memlimit': 'congestion-fill {}M'", (buffer * 9 / 10) >> 20),
            };
            seen.add(lint, rules::CONGESTION_UNREACHED, "congestion-fill", &message, &help);
        }
        let extents = number(net, "congestion-extents");
        if extents.unwrap_or(1237) > slots && (extents.is_some() || fill == 0) {
            let message = format!(
                "'congestion-extents' is {}, but 'al-extents' is only {slots}",
                extents.unwrap_or(1237)
            );
            let help = format!("set 'congestion-extents {}'", slots * 9 / 10);
            seen.add(lint, rules::CONGESTION_UNREACHED, "congestion-extents", &message, &help);
        }
    }
}

fn clamped(seen: &ExpandedResource<'_>, lint: &mut Lint<'_>) {
    let mut found = BTreeMap::new();
    for (_, volume) in seen.volumes() {
        for option in volume.options.iter() {
            let Kind::Number { min, max, clamps: true, .. } = option.spec.kind else { continue };
            if let Ok(crate::options::Canonical::Number(value)) = option.canonical()
                && !(min..=max).contains(&value)
            {
                found.insert(option.name(), (value, min, max));
            }
        }
    }
    for (name, (value, min, max)) in found {
        let message = format!("'{name} {value}' is clamped to {}", value.clamp(min, max));
        let help = format!("use a number from {min} to {max}");
        seen.add(lint, rules::VALUE_CLAMPED, name, &message, &help);
    }
}

fn node_ids(seen: &ExpandedResource<'_>, lint: &mut Lint<'_>) {
    const NODE_ID_MAX: u32 = 31;
    for host in seen.body.hosts.iter().filter(|host| host.node_id.is_some_and(|id| id > NODE_ID_MAX)) {
        let id = host.node_id.unwrap_or_default();
        let place = lint.tree.resource(&seen.resource.name).and_then(|resource| {
            let inner = resource.children().iter().flat_map(super::Statement::children);
            let mut of_id = inner.filter(|s| s.head() == "node-id" && s.word(1) == id.to_string());
            of_id.next()?.words.get(1).map(|word| word.place.clone())
        });
        let message = format!("node ID {id} of '{}' exceeds the maximum of {NODE_ID_MAX}", host.joined(" "));
        lint.add(
            Finding::anywhere(rules::NODE_ID_RANGE, place.as_ref(), message)
                .help(format!("use a node ID from 0 to {NODE_ID_MAX}")),
        );
    }
}

fn loopback(seen: &ExpandedResource<'_>, lint: &mut Lint<'_>) {
    // A proxy on the same host reaches it there.
    let written = &seen.resource.body.hosts;
    let has_proxy = |host: &Host| written.iter().any(|own| own.kind == host.kind && own.proxy.is_some());
    for host in seen.body.hosts.iter().filter(|host| matches!(host.kind, HostKind::On(_)) && !has_proxy(host))
    {
        let Some(address) = host.address.as_ref().filter(|address| address.is_loopback()) else { continue };
        if seen.body.hosts.len() < 2 {
            continue;
        }
        let place = word_place(lint, &seen.resource.name, &address.host);
        let message = format!("{} on '{}' is a loopback address", address.host, host.joined(" "));
        lint.add(
            Finding::anywhere(rules::LOOPBACK_ADDRESS, place.as_ref(), message)
                .help("use the host's address on the replication network".to_owned()),
        );
    }
}

/// A word inside a resource.
pub(super) fn word_place(lint: &Lint<'_>, resource: &str, text: &str) -> Option<Span> {
    fn find(statement: &super::Statement, text: &str) -> Option<Span> {
        let own = statement.words.iter().find(|word| word.text == text).map(|word| word.place.clone());
        own.or_else(|| statement.children().iter().find_map(|child| find(child, text)))
    }
    find(lint.tree.resource(resource)?, text)
}

fn stacked(seen: &ExpandedResource<'_>, lint: &mut Lint<'_>) {
    if seen.resource.is_stacked() {
        let message = "stacked on top of another resource".to_owned();
        let help = "consider a single three-node resource with a connection-mesh";
        seen.add(lint, rules::STACKED, "stacked-on-top-of", &message, help);
    }
}

fn proxies(seen: &ExpandedResource<'_>, lint: &mut Lint<'_>) {
    if seen.resource.has_proxies() && !seen.net_has("csums-alg") {
        let message = "the connection uses a proxy, but 'csums-alg' is not set".to_owned();
        seen.add(lint, rules::PROXY_CSUMS, "proxy", &message, "set 'csums-alg sha1;' in 'net'");
    }
}

/// What the bundled engine refuses, and what it does without.
fn unsupported(seen: &ExpandedResource<'_>, lint: &mut Lint<'_>) {
    let volumes = seen.volumes().map(|(_, volume)| &volume.options);
    let disks = volumes.flat_map(|options| {
        [
            (Class::Attach, &options.attach),
            (Class::Device, &options.device),
            (Class::PeerDevice, &options.peer_device),
        ]
    });
    let connections = seen.body.connections.iter();
    let peers = connections.flat_map(|connection| {
        connection.volumes.iter().map(|volume| &volume.options).chain([&connection.disk])
    });
    let nets = seen.nets().map(|net| (Class::Net, net));
    let lists: Vec<_> = std::iter::once((Class::Resource, &seen.body.options))
        .chain(nets)
        .chain(disks)
        .chain(peers.map(|peer| (Class::PeerDevice, peer)))
        .collect();
    let once = |mut found: Vec<Setting>| {
        found.sort_by_key(|set| set.option);
        found.dedup();
        found
    };
    for Setting { option, why } in once(lists.iter().flat_map(|(_, list)| refused(list)).collect()) {
        // An algorithm without a secret has a rule of its own.
        if option != "cram-hmac-alg" || seen.net_has("shared-secret") {
            let message = format!("the bundled engine rejects this setting of '{option}'");
            seen.add(lint, rules::UNSUPPORTED, option, &message, &why);
        }
    }
    let without = lists.iter().flat_map(|(class, list)| done_without(*class, |option| list.value(option)));
    for Setting { option, why } in once(without.collect()) {
        let (rule, message) = if option.ends_with("-alg") {
            (rules::ALGORITHM_MISSING, "does not support the algorithm in")
        } else {
            (rules::UNSUPPORTED, "ignores")
        };
        seen.add(lint, rule, option, &format!("the bundled engine {message} '{option}'"), &why);
    }
}

/// Resources that are resynced after each other in a circle.
fn resync_loops(config: &Config, lint: &mut Lint<'_>) {
    let mut after: BTreeMap<&str, BTreeSet<String>> = BTreeMap::new();
    for seen in ExpandedResource::all(config) {
        let targets = seen.volumes().filter_map(|(_, v)| v.options.attach.value("resync-after"));
        let targets =
            targets.map(|value| resync_after(value).0.to_owned()).filter(|name| *name != "-1").collect();
        after.insert(&seen.resource.name, targets);
    }
    for seen in ExpandedResource::all(config) {
        let name = seen.resource.name.as_str();
        let (mut todo, mut reached) = (vec![name.to_owned()], BTreeSet::new());
        while let Some(next) = todo.pop() {
            for target in after.get(next.as_str()).into_iter().flatten() {
                if reached.insert(target.clone()) {
                    todo.push(target.clone());
                }
            }
        }
        if reached.contains(name) {
            let message = "'resync-after' forms a dependency cycle".to_owned();
            seen.add(
                lint,
                rules::RESYNC_AFTER_LOOP,
                "resync-after",
                &message,
                "remove 'resync-after' from one resource in the cycle",
            );
        }
    }
}
