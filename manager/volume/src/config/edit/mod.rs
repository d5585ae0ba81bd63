//! Changes the nodes, the size or the options in the file of a volume. Everything else in it stays as the administrator wrote it.

mod links;
mod nodes;
mod options;
mod plain;
mod statement;

use std::ops::Range;

use anyhow::{Context, Result, anyhow};
use palisade_conf::{Config, MemorySource, MetaDisk, Resource};
use serde::{Deserialize, Serialize};

use crate::config::layout::{HEADER, IDENTITY_MARK, Layout, Member, size_value};
use nodes::with;

pub use nodes::{has_several_paths, without};
pub use plain::plain_options;

/// One change of a resource. Each node applies it to its own file, and so keeps its own comments.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Edit {
    /// Sets an option to a value as it is to be written, or removes it.
    Set {
        section: String,
        option: String,
        value: Option<String>,
    },
    Size(u64),
    /// Adds a node, or replaces its section.
    PutMember(Member),
    RemoveMember(String),
    /// Adds statements that [`Edit::RemoveServiceOptions`] removes.
    AddServiceOptions {
        section: String,
        statements: String,
    },
    RemoveServiceOptions,
    /// Replaces the whole resource with this text.
    Restore(String),
}

impl Edit {
    pub fn set(section: &str, option: &str, value: impl Into<String>) -> Self {
        Self::Set { section: section.to_owned(), option: option.to_owned(), value: Some(value.into()) }
    }
}

/// The text after these edits.
pub fn apply(name: &str, text: &str, edits: &[Edit]) -> Result<String> {
    edits.iter().try_fold(text.to_owned(), |mut text, edit| match edit {
        Edit::Set { section, option, value } => {
            options::with_option(name, &text, section, option, value.as_deref())
        }
        Edit::Size(bytes) => with_size(name, &text, *bytes),
        Edit::PutMember(member) => with(name, &text, read(name, &text)?.minor, member),
        Edit::RemoveMember(host) => without(name, &text, host),
        Edit::AddServiceOptions { section, statements } => {
            with_service_options(name, &text, section, statements)
        }
        Edit::RemoveServiceOptions => without_service_options(name, &text),
        Edit::Restore(section) => {
            text.replace_range(span(name, &text)?, section);
            checked(name, text, |_| true)
        }
    })
}

/// The volume of a text.
pub fn read(name: &str, text: &str) -> Result<Layout> {
    Layout::of(&parse(name, text)?)
}

/// The device or file with a node's metadata, unless that is internal.
pub fn meta_disk(name: &str, text: &str, node: &str) -> Option<String> {
    let resource = parse(name, text).ok()?;
    let host = resource.body.hosts.iter().find(|host| host.names().iter().any(|own| *own == node))?;
    match host.volumes.first()?.meta_disk.as_ref()? {
        MetaDisk::Flexible(device) | MetaDisk::Indexed { device, .. } => Some(device.to_string()),
        MetaDisk::Internal => None,
    }
}

fn parse(name: &str, text: &str) -> Result<Resource> {
    // Errors show this in place of a file name, and count the lines from the start of the resource.
    let origin = format!("resource {name}");
    let config = Config::load(&origin, &MemorySource::new().with(&origin, section(name, text)?))?;
    config.resource(name).cloned().with_context(|| format!("resource '{name}' not found in the file"))
}

/// The text of one resource of a file.
pub fn section<'t>(name: &str, text: &'t str) -> Result<&'t str> {
    Ok(text.get(span(name, text)?).unwrap_or_default())
}

/// The words of a resource. Two files with the same ones differ only in comments, layout and other resources.
pub fn words(name: &str, text: &str) -> Result<Vec<String>> {
    let mut tokens = tokens(text);
    let resource = resource(name, &tokens)?;
    Ok(tokens.drain(resource.start..=resource.end).map(|(word, _)| word).collect())
}

/// Whether `palisade volume create` wrote the file.
pub fn is_generated(text: &str) -> bool {
    text.starts_with(HEADER)
}

/// The identity that a file states for a resource.
pub fn identity<'t>(name: &str, text: &'t str) -> Option<&'t str> {
    let marked = text.lines().find_map(|line| line.strip_prefix(IDENTITY_MARK)?.split_whitespace().next());
    marked.filter(|_| is_first(name, text))
}

/// Whether a file states another identity than the expected one.
pub fn is_namesake(name: &str, text: &str, expected: Option<&str>) -> bool {
    identity(name, text).zip(expected).is_some_and(|(found, expected)| found != expected)
}

/// Whether a resource is the first of its file. The comments at the top vouch only for that one.
pub fn is_first(name: &str, text: &str) -> bool {
    tokens(text).get(1).is_some_and(|(word, _)| word == name)
}

/// The text with another `size`. A hand-written resource that has none stays as it is: it takes what its disks have.
pub fn with_size(name: &str, text: &str, bytes: u64) -> Result<String> {
    let mut new = with_disk_option(name, text, "size", &size_value(bytes))?;
    for value in values(name, &new, "size")?.into_iter().rev() {
        new.replace_range(value, &size_value(bytes));
    }
    checked(name, new, |_| true)
}

/// The text with an option of the `disk` section, if it lacks the option and was written by `create`.
fn with_disk_option(name: &str, text: &str, option: &str, value: &str) -> Result<String> {
    let mut new = text.to_owned();
    if !is_generated(text) || !values(name, text, option)?.is_empty() {
        return Ok(new);
    }
    let tokens = tokens(text);
    let section = resource(name, &tokens)?;
    if let Some(open) = subsection(&tokens, &section, "disk") {
        new.insert_str(tokens[open].1.end, &format!(" {option} {value};"));
    } else {
        new.insert_str(tokens[section.start + 2].1.end, &format!("\n    disk {{ {option} {value}; }}"));
    }
    checked(name, new, |_| true)
}

/// Ends each line that `palisade service` adds.
const SERVICE_MARK: &str = "   # added by 'palisade service', and removed with the service";

/// The text with statements added to one of its sections, in a way that [`without_service_options`] undoes.
fn with_service_options(name: &str, text: &str, section: &str, statements: &str) -> Result<String> {
    let tokens = tokens(text);
    let resource = resource(name, &tokens)?;
    let (open, line) = match subsection(&tokens, &resource, section) {
        Some(open) => (open, format!("        {statements}")),
        None => (resource.start + 2, format!("    {section} {{ {statements} }}")),
    };
    let (before, after) = text.split_at(tokens[open].1.end);
    // What follows the brace on its line must not become part of the comment.
    let end = if after.starts_with(['\n', '\r']) { "" } else { "\n" };
    checked(name, format!("{before}\n{line}{SERVICE_MARK}{end}{after}"), |_| true)
}

pub fn without_service_options(name: &str, text: &str) -> Result<String> {
    let mut new = text.to_owned();
    for line in service_lines(name, text)?.into_iter().rev() {
        new.replace_range(line, "");
    }
    checked(name, new, |_| true)
}

pub fn has_service_options(name: &str, text: &str) -> bool {
    service_lines(name, text).is_ok_and(|lines| !lines.is_empty())
}

/// The marked lines of a resource, each with the line break before it.
fn service_lines(name: &str, text: &str) -> Result<Vec<Range<usize>>> {
    let within = span(name, text)?;
    let marks = text.match_indices(SERVICE_MARK).map(|(at, _)| at).filter(|at| within.contains(at));
    Ok(marks.filter_map(|at| Some(text.get(..at)?.rfind('\n')?..at + SERVICE_MARK.len())).collect())
}

/// Whether the resource itself sets an option.
pub fn has_option(name: &str, text: &str, option: &str) -> bool {
    values(name, text, option).is_ok_and(|found| !found.is_empty())
}

/// The first value that the resource itself gives an option, as it is written.
pub fn value<'t>(name: &str, text: &'t str, option: &str) -> Option<&'t str> {
    text.get(values(name, text, option).ok()?.into_iter().next()?)
}

/// The index of the opening brace of a section directly in a resource.
fn subsection(tokens: &[Token], resource: &Range<usize>, keyword: &str) -> Option<usize> {
    let mut at = resource.start + 3;
    while at < resource.end && !(tokens[at].0 == keyword && tokens[at + 1].0 == "{") {
        at = 1 + if tokens[at].0 == "{" { closing(tokens, at)? } else { at };
    }
    (at < resource.end).then_some(at + 1)
}

/// Where the values of an option are in the text of a resource.
fn values(name: &str, text: &str, option: &str) -> Result<Vec<Range<usize>>> {
    let tokens = tokens(text);
    let statements = tokens[resource(name, &tokens)?].windows(4).filter_map(|four| match four {
        [(before, _), (word, _), (_, value), (end, _)]
            if matches!(&**before, "{" | ";") && word == option && end == ";" =>
        {
            Some(value.clone())
        }
        _ => None,
    });
    let links = links::of(name, text)?;
    Ok(statements.filter(|value| !links::contain(&links, value.start)).collect())
}

/// The text without a resource; `None` if only comments would be left.
pub fn without_resource(name: &str, text: &str) -> Result<Option<String>> {
    let mut rest = text.to_owned();
    rest.replace_range(span(name, text)?, "");
    Ok((!tokens(&rest).is_empty()).then_some(rest))
}

/// Where a resource is in a text.
fn span(name: &str, text: &str) -> Result<Range<usize>> {
    let tokens = tokens(text);
    let resource = resource(name, &tokens)?;
    Ok(tokens[resource.start].1.start..tokens[resource.end].1.end)
}

pub type Token = (String, Range<usize>);

/// The index of the brace that closes the one at `open`.
fn closing(tokens: &[Token], open: usize) -> Option<usize> {
    let mut depth = 0;
    tokens.iter().enumerate().skip(open).find_map(|(at, (word, _))| {
        depth += i32::from(word == "{") - i32::from(word == "}");
        (depth == 0).then_some(at)
    })
}

/// From the token `resource` to its closing brace.
fn resource(name: &str, tokens: &[Token]) -> Result<Range<usize>> {
    let found = statement::within(tokens, 0..tokens.len())?
        .into_iter()
        .find(|one| one.words().eq(["resource", name]))
        .and_then(|one| Some(one.first..one.body?.end));
    found.with_context(|| format!("resource '{name}' not found in its configuration file"))
}

fn checked(name: &str, text: String, is_right: impl Fn(&Layout) -> bool) -> Result<String> {
    let found = read(name, &text).context("the edited configuration would be invalid")?;
    if is_right(&found) {
        Ok(text)
    } else {
        Err(anyhow!("cannot update the configuration file of '{name}'; edit it manually"))
    }
}

/// Words, braces and semicolons with their places; without comments and quotes.
pub fn tokens(text: &str) -> Vec<Token> {
    let mut found = Vec::new();
    let mut rest = text.char_indices().peekable();
    while let Some((begin, first)) = rest.next() {
        match first {
            '#' => while rest.next_if(|(_, c)| *c != '\n').is_some() {},
            '"' => {
                let mut word = String::new();
                while let Some((_, c)) = rest.next_if(|(_, c)| *c != '"') {
                    word.extend(if c == '\\' { rest.next().map(|(_, escaped)| escaped) } else { Some(c) });
                }
                let end = rest.next().map_or(text.len(), |(at, _)| at + 1);
                found.push((word, begin..end));
            }
            '{' | '}' | ';' => found.push((first.to_string(), begin..begin + 1)),
            c if c.is_whitespace() => {}
            _ => {
                while rest.next_if(|(_, c)| !c.is_whitespace() && !"{};\"#".contains(*c)).is_some() {}
                let end = rest.peek().map_or(text.len(), |(at, _)| *at);
                found.push((text.get(begin..end).unwrap_or_default().to_owned(), begin..end));
            }
        }
    }
    found
}

#[cfg(test)]
mod tests {
    use super::*;

    const TEXT: &str = "# resource web { is no section\nresource web {\n    net { protocol C; } # mine\n    \
        on alice { node-id 0; address 10.0.0.1:7790; volume 0 { device /dev/drbd100 minor 100; disk \"/dev/vg0/web\"; meta-disk internal; } }\n    \
        on \"bob\" {\n        node-id 1; address 10.0.0.2:7790;\n        volume 0 { device /dev/drbd100 minor 100; disk /dev/vg0/web; meta-disk internal; }\n    }\n    \
        connection-mesh { hosts alice bob; }\n}\n";

    #[test]
    fn an_asynchronous_replica_is_linked_with_every_node_and_keeps_its_own_options() {
        let first = read("web", TEXT).unwrap().members.remove(0);
        let put = |host: &str, id, is_async| {
            let address = [192, 0, 2, id as u8].into();
            Edit::PutMember(Member { host: host.to_owned(), id, address, is_async, ..first.clone() })
        };
        let text = apply("web", TEXT, &[put("far", 20, true), put("near", 21, false)]).unwrap();
        assert_eq!(links::of("web", &text).unwrap().len(), read("web", &text).unwrap().members.len() - 1);
        let set = apply("web", &text, &[Edit::set("net", "ping-timeout", "3")]).unwrap();
        assert!(set.contains("ping-timeout 50;") && set.contains("ping-timeout 3;"));
        let removed = apply("web", &text, &["near", "far"].map(|host| Edit::RemoveMember(host.to_owned())));
        assert_eq!(removed.unwrap(), TEXT);
    }

    #[test]
    fn a_node_comes_and_goes_and_the_rest_stays() {
        let dave = Member {
            is_async: false,
            host: "dave".to_owned(),
            id: 2,
            address: "10.0.0.4".parse().unwrap(),
            port: 7790,
            disk: Some("/dev/vg1/web".into()),
        };
        let three = with("web", TEXT, 100, &dave).unwrap();
        assert!(three.contains("# mine") && three.contains("hosts alice bob \"dave\";"), "{three}");
        assert_eq!(read("web", &three).unwrap().members.last(), Some(&dave));
        let two = without("web", &three, "bob").unwrap();
        assert!(!two.contains("bob") && two.contains("hosts alice \"dave\";"), "{two}");
        assert_eq!(without("web", &three, "dave").unwrap(), TEXT);
        let diskless = Member { disk: None, ..dave };
        let changed = apply("web", &three, &[Edit::PutMember(diskless.clone())]).unwrap();
        assert_eq!(read("web", &changed).unwrap().members.last(), Some(&diskless));
        assert_eq!(words("web", &TEXT.replace("# mine", "")).unwrap(), words("web", TEXT).unwrap());
    }

    #[test]
    fn a_resource_without_volume_sections_or_a_mesh_gets_a_node() {
        let text = "resource r0 {\n\tdevice minor 0; disk /dev/sdb; meta-disk internal;\n\
            \ton alice { node-id 0; address 10.0.0.1:7700; } # rack 1\n\ton bob { node-id 1; address 10.0.0.2:7700; }\n}\n";
        for disk in [None, Some("/dev/vg0/r0".into())] {
            let dave = Member {
                is_async: false,
                host: "dave".to_owned(),
                id: 2,
                address: "10.0.0.4".parse().unwrap(),
                port: 7700,
                disk,
            };
            let new =
                apply("r0", text, &[Edit::PutMember(dave), Edit::RemoveMember("bob".to_owned())]).unwrap();
            assert!(new.contains("# rack 1") && new.contains("hosts \"alice\" \"dave\";"), "{new}");
        }
    }

    #[test]
    fn the_options_of_a_service_are_removed_again_and_no_others() {
        let own = TEXT.replace("net { protocol C; }", "net {\n        protocol C;\n    }");
        let add = |text: &str| {
            let text = with_service_options("web", text, "net", "ping-int 1;").unwrap();
            with_service_options("web", &text, "options", "auto-promote no;").unwrap()
        };
        let other = add(&own)
            .replace("web", "db")
            .replace("drbd100 minor 100", "drbd7 minor 7")
            .replace("7790", "7791");
        assert!(has_option("web", &add(&own), "auto-promote") && has_service_options("web", &add(&own)));
        assert_eq!(without_service_options("web", &add(&own)).unwrap(), own);
        assert!(!has_service_options("web", &format!("{other}{own}")));
        assert!(has_option("web", &without_service_options("web", &add(TEXT)).unwrap(), "protocol"));
    }

    #[test]
    fn a_file_of_another_kind_is_left_alone() {
        for (text, why) in [("resource other { }", "not found"), ("resource web {", "brace")] {
            let error = without("web", text, "bob").unwrap_err().to_string();
            assert!(error.contains(why), "{error}");
        }
        assert!(without("web", TEXT, "dave").unwrap_err().to_string().contains("no separate 'on' section"));
    }

    #[test]
    fn only_the_resource_leaves_its_file() {
        assert_eq!(without_resource("web", TEXT).unwrap(), None);
        let marked = palisade_conf::text::decode(format!("\u{feff}{TEXT}").as_bytes()).unwrap();
        assert_eq!(without_resource("web", &marked).unwrap(), None);
        let others = "global { usage-count no; }\nresource db { net { shared-secret \"\\\" }\"; } }\n";
        let rest = without_resource("web", &format!("{others}{TEXT}")).unwrap().unwrap();
        assert!(rest.starts_with(others) && !rest.contains("alice"), "{rest}");
    }

    #[test]
    fn the_size_is_changed_and_only_added_to_a_generated_file() {
        assert_eq!(with_size("web", TEXT, 8 << 20).unwrap(), TEXT);
        let own = TEXT.replace("net { protocol C; }", "disk { al-extents 67; size 1M; }");
        assert_eq!(with_size("web", &own, 8 << 20).unwrap(), own.replace("size 1M", "size 8192K"));
        let generated = with_size("web", &format!("{HEADER}'.\n{TEXT}"), 8 << 20).unwrap();
        assert!(generated.contains("resource web {\n    disk { size 8192K; }\n"), "{generated}");
        let thin = with_disk_option("web", &generated, "rs-discard-granularity", "4096").unwrap();
        assert!(thin.contains("disk { rs-discard-granularity 4096; size 8192K; }"), "{thin}");
    }
}
