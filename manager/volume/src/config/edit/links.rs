//! The `connection` sections that link an asynchronous replica with each other node. It is not in the mesh.

use std::ops::Range;

use anyhow::Result;

use super::statement::{self, Statement};
use super::tokens;
use crate::config::layout::quoted;

/// They override what the resource sets for its own site. The thresholds are half of the engine's send queue and of the
/// activity log, so that neither fills up.
const OPTIONS: [&str; 3] = [
    "protocol A; fencing dont-care; allow-two-primaries no;",
    "on-congestion pull-ahead; congestion-fill 16M; congestion-extents 600;",
    "timeout 60; ko-count 20; connect-int 10; ping-int 10; ping-timeout 50; socket-check-timeout 10;",
];

pub fn section(one: &str, other: &str) -> String {
    let (one, other, options) = (quoted(one), quoted(other), OPTIONS.join("\n              "));
    format!("\n    connection {{\n        host {one}; host {other};\n        net {{ {options} }}\n    }}")
}

/// Where the connections with protocol A are. If the resource has no others, they are not links.
pub fn of(name: &str, text: &str) -> Result<Vec<Range<usize>>> {
    let tokens = tokens(text);
    let is_link = |one: &Statement<'_>| {
        let mut options = one.children().into_iter().flat_map(|section| section.children());
        one.is("connection")
            && options.any(|option| option.words().map(str::to_ascii_lowercase).eq(["protocol", "a"]))
    };
    let (links, others): (Vec<_>, Vec<_>) =
        statement::of_resource(name, &tokens)?.into_iter().filter(Statement::connects).partition(is_link);
    Ok(links.into_iter().filter(|_| !others.is_empty()).map(|link| link.span).collect())
}

/// Whether one of the links contains this position.
pub fn contain(links: &[Range<usize>], position: usize) -> bool {
    links.iter().any(|link| link.contains(&position))
}
