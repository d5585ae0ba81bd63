//! Adds and removes the nodes of a resource, however its text connects them.

use std::net::SocketAddr;
use std::ops::Range;

use anyhow::{Context, Result};
use palisade_conf::hostnames_equal;

use super::statement::{self, Statement};
use super::{Token, checked, links, parse, resource, tokens};
use crate::config::layout::{Layout, Member, quoted};

/// A part of the text, and what replaces it.
type Patch = (Range<usize>, String);

/// The sections of a resource that name its nodes.
struct Parts<'t> {
    layout: Layout,
    hosts: Vec<Statement<'t>>,
    /// Meshes and connections, each with its hosts.
    groups: Vec<(Statement<'t>, Vec<String>)>,
}

impl<'t> Parts<'t> {
    fn of(name: &str, text: &str, tokens: &'t [Token]) -> Result<Self> {
        let resource = parse(name, text)?;
        let (layout, mut connections) = (Layout::of(&resource)?, resource.body.connections.iter());
        let (mut hosts, mut groups) = (Vec::new(), Vec::new());
        for one in statement::of_resource(name, tokens)? {
            if one.is("on") {
                hosts.push(one);
            } else if one.is("connection") {
                // An endpoint may be only an address.
                let ends = connections.next().into_iter().flat_map(palisade_conf::model::Connection::hosts);
                groups.push((
                    one,
                    ends.filter_map(|end| Some(layout.members.get(end)?.host.clone())).collect(),
                ));
            } else if one.connects() {
                let named = mesh_names(&one).iter().map(|(host, _)| host.clone()).collect();
                groups.push((one, named));
            }
        }
        Ok(Self { layout, hosts, groups })
    }

    fn host(&self, host: &str) -> Result<&Statement<'t>> {
        let found = self.hosts.iter().find(|one| one.words().eq(["on", host]));
        found.with_context(|| format!("'{}' has no separate 'on' section for {host}", self.layout.name))
    }

    /// Adds a section, and connects its node with every other one.
    fn add(&self, text: &str, member: &Member, section: &str) -> Result<Vec<Patch>> {
        let last =
            self.hosts.last().with_context(|| format!("'{}' has no 'on' section", self.layout.name))?;
        let mesh = self.groups.iter().rfind(|(one, _)| one.is("connection-mesh") && !member.is_async);
        let mut added = format!("\n{}", section.trim_end());
        for other in &self.layout.members {
            if other.is_async || member.is_async {
                added += &links::section(&other.host, &member.host);
            } else if !mesh.is_some_and(|(_, hosts)| contain(hosts, &other.host)) {
                added += &self.connection(text, &other.host, &member.host);
            }
        }
        let list_end = mesh.and_then(|(mesh, _)| mesh_names(mesh).last()).map(|(_, at)| at.end);
        let in_mesh = list_end.map(|at| (at..at, format!(" {}", quoted(&member.host))));
        Ok(in_mesh.into_iter().chain([(last.span.end..last.span.end, added)]).collect())
    }

    /// It gets the options of another connection of `old`, which may include its authentication and encryption.
    fn connection(&self, text: &str, old: &str, new: &str) -> String {
        let is_model =
            |hosts: &[String]| contain(hosts, old) && !hosts.iter().any(|host| self.layout.is_async(host));
        let model = self.groups.iter().find(|(_, hosts)| is_model(hosts));
        let children = model.map_or_default(|(one, _)| one.children());
        let options = children.into_iter().filter(|one| one.is("net") || one.is("disk") || one.is("volume"));
        let options: String =
            options.filter_map(|one| text.get(one.span)).flat_map(|one| ["\n        ", one]).collect();
        format!("\n    connection {{\n        host {}; host {};{options}\n    }}", quoted(old), quoted(new))
    }

    /// Changes the address of a node in the connections that repeat it.
    fn readdress(&self, tokens: &[Token], old: &Member, new: &Member) -> Vec<Patch> {
        let own =
            self.groups.iter().filter(|(_, hosts)| old.address != new.address && contain(hosts, &old.host));
        let patch = |(word, at): &Token| {
            let found = word.parse::<SocketAddr>().ok().filter(|found| found.ip() == old.address)?;
            Some((at.clone(), SocketAddr::new(new.address, found.port()).to_string()))
        };
        own.filter_map(|(one, _)| tokens.get(one.body.clone()?)).flatten().filter_map(patch).collect()
    }
}

fn contain(hosts: &[String], host: &str) -> bool {
    hosts.iter().any(|named| hostnames_equal(named, host))
}

fn mesh_names<'t>(mesh: &Statement<'t>) -> &'t [Token] {
    mesh.children().iter().find(|one| one.is("hosts")).and_then(|list| list.head.get(1..)).unwrap_or_default()
}

fn patched(text: &str, mut patches: Vec<Patch>) -> String {
    let mut new = text.to_owned();
    // From the end on, so that the earlier positions stay valid.
    patches.sort_by_key(|(range, _)| range.start);
    patches.into_iter().rev().for_each(|(range, with)| new.replace_range(range, &with));
    new
}

/// The same resource, with what depends on its present nodes written out: their IDs, their addresses, and the connection of a pair.
fn explicit(name: &str, text: &str) -> Result<String> {
    let tokens = tokens(text);
    let (parts, mut patches) = (Parts::of(name, text, &tokens)?, Vec::new());
    for member in &parts.layout.members {
        let Ok(section) = parts.host(&member.host) else { continue };
        let children = section.children();
        let at = children.first().map_or(section.span.end - 1, |first| first.span.start);
        let before = text.get(..at).unwrap_or_default();
        let blanks = before.strip_prefix(before.trim_end()).unwrap_or_default();
        for (keyword, value) in [("node-id", member.id.to_string()), ("address", member.address_value())] {
            if !children.iter().any(|one| one.is(keyword)) {
                patches.push((at..at, format!("{keyword} {value};{blanks}")));
            }
        }
    }
    if parts.groups.is_empty() {
        let hosts: Vec<String> = parts.layout.members.iter().map(|member| quoted(&member.host)).collect();
        let end = tokens[resource(name, &tokens)?.end].1.start;
        patches.push((end..end, format!("    connection-mesh {{ hosts {}; }}\n", hosts.join(" "))));
    }
    checked(name, patched(text, patches), |found| *found == parts.layout)
}

/// The text with one more node, or with another section for a node that it has.
pub fn with(name: &str, text: &str, minor: u32, member: &Member) -> Result<String> {
    let text = &explicit(name, text)?;
    let tokens = tokens(text);
    let parts = Parts::of(name, text, &tokens)?;
    let resource = parse(name, text)?;
    let volume = resource.body.hosts.first().and_then(|host| host.volumes.first());
    let section = match volume.filter(|volume| !volume.implicit) {
        Some(volume) => member.section(volume.vnr, minor),
        None => member.implicit_section(minor),
    };
    let patches = match parts.layout.member(&member.host) {
        Some(old) => {
            let mut patches = parts.readdress(&tokens, old, member);
            patches.push((parts.host(&member.host)?.span.clone(), section.trim().to_owned()));
            patches
        }
        None => parts.add(text, member, &section)?,
    };
    checked(name, patched(text, patches), |found| found.member(&member.host) == Some(member))
}

/// The text without a node.
pub fn without(name: &str, text: &str, host: &str) -> Result<String> {
    let text = &explicit(name, text)?;
    let tokens = tokens(text);
    let parts = Parts::of(name, text, &tokens)?;
    let mut ranges = vec![parts.host(host)?.span.clone()];
    for (group, _) in parts.groups.iter().filter(|(_, hosts)| contain(hosts, host)) {
        let names = mesh_names(group);
        let in_list = names.iter().find(|(named, _)| names.len() > 1 && hostnames_equal(named, host));
        ranges.push(in_list.map_or(&group.span, |(_, at)| at).clone());
    }
    let mut new = text.clone();
    ranges.sort_by_key(|range| std::cmp::Reverse(range.start));
    for range in ranges {
        let (before, after) = (new.split_at(range.start).0.trim_end(), new.split_at(range.end).1);
        // With the blanks before it, and so with its line, unless the rest of that line would end up in a comment.
        let follows_comment = before.lines().last().is_some_and(|line| line.contains('#'));
        let begin =
            if follows_comment && !after.starts_with(['\r', '\n']) { range.start } else { before.len() };
        new.replace_range(begin..range.end, "");
    }
    checked(name, new, |found| found.member(host).is_none())
}

/// Whether two nodes are connected over more than one network.
pub fn has_several_paths(name: &str, text: &str) -> bool {
    parse(name, text).is_ok_and(|resource| resource.body.connections.iter().any(|one| one.paths.len() > 1))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::edit::Edit;
    use crate::config::edit::apply;
    use crate::config::edit::read;
    use crate::config::edit::section;
    use palisade_conf::{HostIdentity, HostView};
    use palisade_node::example::volume::Volume;

    const DISK: &str = "device minor 1; disk /dev/sdb1; meta-disk internal;";
    const CLASSIC: &str =
        "on alice { # rack 1\n address 10.0.0.1:7789; } # old\non bob { address 10.0.0.2:7789; }";
    const IDS: &str = "on alice { node-id 0; } on bob { node-id 1; }";
    const FULL: &str =
        "on alice { node-id 0; address 10.0.0.1:7789; } on bob { node-id 1; address 10.0.0.2:7789; }";
    const ENDS: &str = "host alice address 10.0.0.1:7789; host bob address 10.0.0.2:7789;";
    const NET: &str = "net { cram-hmac-alg sha1; shared-secret old; }";

    fn put(host: &str, id: u32) -> Edit {
        let (address, disk) = ([10, 0, 0, 10 + id as u8].into(), Some("/dev/vg0/r0".into()));
        Edit::PutMember(Member { host: host.to_owned(), id, address, port: 7789, disk, is_async: false })
    }

    fn view(text: &str, host: &str) -> HostView {
        let identity = HostIdentity { name: host.to_owned(), addresses: Vec::new() };
        parse("r0", text).unwrap().view_as(&identity).unwrap()
    }

    #[test]
    fn every_usual_form_gains_and_loses_a_node() {
        let second = ENDS.replace("10.0.0", "10.0.1");
        let others = format!("skip resource r0 {{ }}\nresource r1 {{ {DISK} {CLASSIC} }}\n");
        for body in [
            format!("{DISK} {NET} disk {{ resync-after r1; }} {CLASSIC}"),
            format!("volume 3 {{ {DISK} }} {NET} {CLASSIC}"),
            format!("{DISK} {IDS} connection {{ {ENDS} {NET} }}"),
            format!("{DISK} {IDS} connection {{ {ENDS} {} }}", NET.replace('{', "{ protocol A;")),
            format!("{DISK} {NET} {IDS} connection {{ path {{ {ENDS} }} path {{ {second} }} }}"),
            format!("{DISK} {NET} {FULL} connection {{ host alice port 7001; address 10.0.0.2:7789; }}"),
            format!("{DISK} {FULL} connection-mesh {{ {NET} hosts alice bob; }}"),
        ] {
            let text = format!("{others}resource r0 {{ {body} }}\n");
            let before = read("r0", &text).unwrap().members;
            let three = apply("r0", &text, &[put("dave", 2)]).unwrap();
            Volume::of_text("r0", section("r0", &three).unwrap()).unwrap();
            assert_eq!(read("r0", &three).unwrap().members[..2], before, "{three}");
            for host in ["alice", "bob", "dave"] {
                let peers = view(&three, host).peers;
                let secrets: Vec<_> = peers.iter().map(|peer| peer.net.value("shared-secret")).collect();
                assert_eq!(secrets, [Some("old"); 2], "{three}");
            }
            let edits = [Edit::RemoveMember("bob".to_owned()), Edit::set("net", "shared-secret", "new")];
            let two = apply("r0", &three, &edits).unwrap();
            assert_eq!(read("r0", &two).unwrap().members[0], before[0], "{two}");
            assert_eq!(view(&two, "alice").peers[0].net.value("shared-secret"), Some("new"), "{two}");
            assert!(!two.strip_prefix(&others).unwrap().contains("bob"), "{two}");
            apply("r0", &text, &edits).unwrap();
        }
    }

    #[test]
    fn a_new_address_reaches_the_connections() {
        let text = format!("resource r0 {{ {DISK} {IDS} connection {{ {ENDS} }} }}");
        let moved = apply("r0", &text, &[put("bob", 1)]).unwrap();
        assert!(moved.contains("host bob address 10.0.0.11:7789;"), "{moved}");
    }

    #[test]
    fn connections_that_differ_in_an_option_keep_it() {
        let text = format!("resource r0 {{ {DISK} {IDS} connection {{ {ENDS} {NET} }} }}");
        let three = apply("r0", &text, &[put("dave", 2)]).unwrap();
        for other in ["", "shared-secret own;"] {
            let text = three.replacen("shared-secret old;", other, 1);
            let error = apply("r0", &text, &[Edit::set("net", "shared-secret", "new")]).unwrap_err();
            assert!(error.to_string().contains("nested 'connection'"), "{error}");
        }
    }
}
