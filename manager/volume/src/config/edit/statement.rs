//! Groups tokens into statements and sections.

use std::ops::Range;

use anyhow::{Context, Result};

use super::{Token, closing};

/// `words;` or `words { body }`.
pub struct Statement<'t> {
    tokens: &'t [Token],
    /// The index of its first token.
    pub first: usize,
    /// The tokens before the brace or the semicolon.
    pub head: &'t [Token],
    /// The indices of the tokens between its braces.
    pub body: Option<Range<usize>>,
    /// Where it is in the text.
    pub span: Range<usize>,
}

impl Statement<'_> {
    pub fn words(&self) -> impl Iterator<Item = &str> {
        self.head.iter().map(|(word, _)| word.as_str())
    }

    pub fn is(&self, keyword: &str) -> bool {
        self.words().next() == Some(keyword)
    }

    pub fn connects(&self) -> bool {
        self.is("connection") || self.is("connection-mesh")
    }

    pub fn children(&self) -> Vec<Self> {
        self.body.clone().and_then(|body| within(self.tokens, body).ok()).unwrap_or_default()
    }
}

/// The statements in a range of tokens.
pub fn within(tokens: &[Token], range: Range<usize>) -> Result<Vec<Statement<'_>>> {
    let (mut found, mut first) = (Vec::new(), range.start);
    while let Some(open) = (first..range.end).find(|at| matches!(&*tokens[*at].0, "{" | ";")) {
        let is_section = tokens[open].0 == "{";
        let last = if is_section { closing(tokens, open).context("missing closing brace")? } else { open };
        found.push(Statement {
            tokens,
            first,
            head: &tokens[first..open],
            body: is_section.then_some(open + 1..last),
            span: tokens[first].1.start..tokens[last].1.end,
        });
        first = last + 1;
    }
    Ok(found)
}

/// The statements directly in a resource.
pub fn of_resource<'t>(name: &str, tokens: &'t [Token]) -> Result<Vec<Statement<'t>>> {
    let resource = super::resource(name, tokens)?;
    within(tokens, resource.start + 3..resource.end)
}
