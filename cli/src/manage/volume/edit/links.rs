//! The `connection` sections that link an asynchronous replica with each other node. It is not in the mesh.

use std::ops::Range;

use anyhow::Result;

use super::{Token, closing, resource, tokens};
use crate::manage::volume::layout::quoted;

/// They override what the resource sets for its own site. The thresholds are half of the engine's send queue and of the
/// activity log, so that neither fills up.
const OPTIONS: [&str; 3] = [
    "protocol A; fencing dont-care; allow-two-primaries no;",
    "on-congestion pull-ahead; congestion-fill 16M; congestion-extents 600;",
    "timeout 60; ko-count 20; connect-int 10; ping-int 10; ping-timeout 50; socket-check-timeout 10;",
];

/// A connection with protocol A.
pub struct Link {
    pub hosts: Vec<String>,
    pub span: Range<usize>,
}

pub fn section(one: &str, other: &str) -> String {
    let (one, other, options) = (quoted(one), quoted(other), OPTIONS.join("\n              "));
    format!("\n    connection {{\n        host {one}; host {other};\n        net {{ {options} }}\n    }}")
}

pub fn of(name: &str, text: &str) -> Result<Vec<Link>> {
    let tokens = tokens(text);
    let link = |at: usize| {
        let open = (at + 1..at + 3).find(|open| tokens.get(*open).is_some_and(|(word, _)| word == "{"))?;
        let body: &[Token] = tokens.get(at..=closing(&tokens, open)?)?;
        let values =
            |keyword| body.windows(2).filter(move |two| two[0].0 == keyword).map(|two| two[1].0.clone());
        let link = Link { hosts: values("host").collect(), span: body.first()?.1.start..body.last()?.1.end };
        values("protocol").any(|protocol| protocol.eq_ignore_ascii_case("A")).then_some(link)
    };
    let is_section =
        |at: &usize| tokens[*at].0 == "connection" && matches!(&*tokens[at - 1].0, "{" | "}" | ";");
    Ok(resource(name, &tokens)?.skip(1).filter(is_section).filter_map(link).collect())
}

/// Whether one of the links contains this position.
pub fn contain(links: &[Link], position: usize) -> bool {
    links.iter().any(|link| link.span.contains(&position))
}
