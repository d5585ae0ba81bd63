//! Sets or removes one option in the text of a resource.

use std::ops::Range;

use anyhow::{Result, bail};

use super::statement::{self, Statement};
use super::{SERVICE_MARK, Token, checked, closing, links, resource, subsection, tokens};

const INDENT: &str = "    ";

/// The text with `option value;` in a section of the resource, or without the option. `value` is quoted already.
pub fn with_option(
    name: &str,
    text: &str,
    section: &str,
    option: &str,
    value: Option<&str>,
) -> Result<String> {
    let text = &without_uniform_overrides(name, text, section, option)?;
    let mut statement = value.map(|value| format!("{option} {value};"));
    let mut new = text.to_owned();
    for found in statements(name, text, section, option)?.into_iter().rev() {
        // A value on a line of a service would be removed with the service.
        match statement.take_if(|_| !line(text, found.start).1.contains(SERVICE_MARK)) {
            Some(statement) => new.replace_range(found, &statement),
            None => remove(&mut new, found),
        }
    }
    if let Some(statement) = statement {
        new = inserted(name, &new, section, &statement)?;
    }
    checked(name, new, |_| true)
}

/// Removes an option from the connections within the site, if they all set it alike: then it is in effect one of the resource.
fn without_uniform_overrides(name: &str, text: &str, section: &str, option: &str) -> Result<String> {
    let (tokens, links, mut new) = (tokens(text), links::of(name, text)?, text.to_owned());
    let mut connections = statement::of_resource(name, &tokens)?;
    connections.retain(|one| one.connects() && !links::contain(&links, one.span.start));
    let overrides = connections.iter().map(|one| {
        one.children()
            .iter()
            .filter(|one| one.is(section))
            .flat_map(Statement::children)
            .find(|one| one.is(option))
    });
    let overrides = overrides.collect::<Option<Vec<_>>>().unwrap_or_default();
    if overrides.windows(2).all(|two| two[0].words().eq(two[1].words())) {
        overrides.into_iter().rev().for_each(|one| remove(&mut new, one.span));
    }
    Ok(new)
}

/// Where the resource sets an option. Fails if a host, a volume or a connection within the site overrides it.
fn statements(name: &str, text: &str, section: &str, option: &str) -> Result<Vec<Range<usize>>> {
    let tokens = tokens(text);
    let resource = resource(name, &tokens)?;
    let (mut found, mut path) = (Vec::new(), Vec::new());
    let links = links::of(name, text)?;
    let body = tokens.get(resource.start + 3..resource.end).unwrap_or_default();
    for words in body.split_inclusive(|(word, _)| matches!(&**word, "{" | "}" | ";")) {
        let (Some((first, start)), Some((last, end))) = (words.first(), words.last()) else { continue };
        let is_option = first == option || first.strip_prefix("no-") == Some(option);
        match (last.as_str(), &path[..]) {
            ("{", _) => path.push(first.as_str()),
            ("}", _) => drop(path.pop()),
            _ if links::contain(&links, start.start) => {}
            // `protocol` may also stand outside of `net`.
            (_, []) if is_option => found.push(start.start..end.end),
            (_, [only]) if is_option && *only == section => found.push(start.start..end.end),
            (_, [outer, .., inner]) if is_option && *inner == section => bail!(
                "'{option}' is also set in a nested '{outer}' section of '{name}', which overrides it; edit the file manually"
            ),
            _ => {}
        }
    }
    Ok(found)
}

/// The start and the text of the line that contains a position, without its line break.
fn line(text: &str, at: usize) -> (usize, &str) {
    let start = text.get(..at).and_then(|before| before.rfind('\n')).map_or(0, |end| end + 1);
    (start, text.get(start..).and_then(|rest| rest.lines().next()).unwrap_or_default())
}

fn indentation(text: &str, at: usize) -> &str {
    let (_, line) = line(text, at);
    line.strip_suffix(line.trim_start()).unwrap_or_default()
}

/// Removes a statement, and its line if nothing else is on it.
fn remove(text: &mut String, statement: Range<usize>) {
    let (before, after) = (text.split_at(statement.start).0, text.split_at(statement.end).1);
    let is_first = before.trim_end_matches([' ', '\t']).ends_with('\n');
    let rest = after.trim_start_matches([' ', '\t']);
    let range = match (is_first, rest.starts_with(['\r', '\n'])) {
        (true, true) => {
            line(text, statement.start).0
                ..text.len() - rest.split_once('\n').map_or(0, |(_, next)| next.len())
        }
        (true, false) if !after.starts_with(SERVICE_MARK) => statement.start..text.len() - rest.len(),
        (true, false) => statement,
        (false, _) => before.trim_end_matches([' ', '\t']).len()..statement.end,
    };
    text.replace_range(range, "");
}

/// The text with a statement at the end of a section, in the layout that the section has.
fn inserted(name: &str, text: &str, section: &str, statement: &str) -> Result<String> {
    let tokens = tokens(text);
    let resource = resource(name, &tokens)?;
    let newline = if text.contains("\r\n") { "\r\n" } else { "\n" };
    let place = |index: usize| tokens.get(index).map_or(0..0, |(_, range): &Token| range.clone());
    let mut new = text.to_owned();
    let braces =
        subsection(&tokens, &resource, section).and_then(|open| Some((open, closing(&tokens, open)?)));
    let Some((open, close)) = braces else {
        let first = place(resource.start + 3).start;
        let (start, _) = line(text, first);
        if start > place(resource.start + 2).start {
            let indent = indentation(text, first);
            // Above the comments that belong to the first statement.
            let (start, opening) = line(text, place(resource.start + 2).start);
            new.insert_str(start + opening.len(), &format!("{newline}{indent}{section} {{ {statement} }}"));
        } else {
            new.insert_str(first, &format!("{section} {{ {statement} }} "));
        }
        return Ok(new);
    };
    let (last, end) = (place(close - 1), place(close));
    let (start, closing_line) = line(text, end.start);
    let outer = indentation(text, end.start);
    if start > last.start {
        let inner = if close > open + 1 {
            indentation(text, last.start).to_owned()
        } else {
            format!("{outer}{INDENT}")
        };
        new.insert_str(start, &format!("{inner}{statement}{newline}"));
    } else if closing_line.contains(SERVICE_MARK) {
        // The section has to outlast the service that added it.
        let own = text.get(place(open).end..end.start).unwrap_or_default().trim();
        let lines = format!(
            "{newline}{outer}{INDENT}{own}{SERVICE_MARK}{newline}{outer}{INDENT}{statement}{newline}{outer}}}"
        );
        new.replace_range(place(open).end..start + closing_line.len(), &lines);
    } else {
        new.insert_str(last.end, &format!(" {statement}"));
    }
    Ok(new)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::edit::with_service_options;
    use crate::config::edit::without_service_options;

    fn file(sections: &str) -> String {
        let host = |id| format!("\ton n{id} {{ node-id {id}; address 10.0.0.{id}:7790; }}\n");
        format!(
            "resource web {{ # mine\n{sections}\tdevice minor 0; disk /dev/a; meta-disk internal;\n{}{}}}\n",
            host(0),
            host(1)
        )
    }

    #[test]
    fn comments_and_layout_are_kept() {
        for (before, value, after) in [
            ("", Some("A"), "\tnet { protocol A; }\n"),
            ("\tnet { timeout 9; } # why\n", Some("A"), "\tnet { timeout 9; protocol A; } # why\n"),
            (
                "\tnet {\n\t\ttimeout 9; # why\n\t}\n",
                Some("A"),
                "\tnet {\n\t\ttimeout 9; # why\n\t\tprotocol A;\n\t}\n",
            ),
            ("\tnet {\n\t\tprotocol   C; # why\n\t}\n", Some("A"), "\tnet {\n\t\tprotocol A; # why\n\t}\n"),
            ("\t# protocol B;\n\tprotocol C;\n", Some("A"), "\t# protocol B;\n\tprotocol A;\n"),
            ("\tnet {\n\t\tprotocol C;\n\t}\n", None, "\tnet {\n\t}\n"),
            ("\tnet {\n\t\tprotocol C; # why\n\t}\n", None, "\tnet {\n\t\t# why\n\t}\n"),
            ("\tnet { protocol C; timeout 9; }\n", None, "\tnet { timeout 9; }\n"),
        ] {
            for newline in ["\n", "\r\n"] {
                let [before, after] = [before, after].map(|sections| file(sections).replace('\n', newline));
                assert_eq!(with_option("web", &before, "net", "protocol", value).unwrap(), after);
            }
        }
    }

    #[test]
    fn a_flag_is_replaced_and_an_override_is_refused() {
        let flag =
            with_option("web", &file("\tdisk { no-disk-flushes; }\n"), "disk", "disk-flushes", Some("yes"));
        assert_eq!(flag.unwrap(), file("\tdisk { disk-flushes yes; }\n"));
        let nested = file("").replace("node-id 1;", "node-id 1; options { cpu-mask 1; }");
        let error = with_option("web", &nested, "options", "cpu-mask", Some("2")).unwrap_err();
        assert!(error.to_string().contains("nested 'on' section"), "{error}");
    }

    #[test]
    fn a_value_outlasts_the_service_that_had_set_the_option() {
        for (sections, statements) in [("", "ping-int 1; timeout 9;"), ("\tnet {\n\t}\n", "ping-int 1;")] {
            let served = with_service_options("web", &file(sections), "net", statements).unwrap();
            let set = with_option("web", &served, "net", "ping-int", Some("7")).unwrap();
            let left = without_service_options("web", &set).unwrap();
            assert!(!set.contains("ping-int 1") && set.contains(SERVICE_MARK), "{set}");
            assert!(left.contains("ping-int 7;") && !left.contains("timeout"), "{left}");
        }
    }
}
