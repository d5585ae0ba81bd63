//! A configuration as statements with the place of every word: what findings are underlined in. It knows
//! brackets and semicolons and nothing of the language, so it also reads what the parser refuses.

use std::collections::BTreeSet;
use std::ops::Range;
use std::sync::Arc;

use foldhash::HashMap;

use crate::error::FileName;
use crate::lexer::{Kind, Lexer, Token};
use crate::source::{FILE_SIZE_MAX, Source};
use crate::text::decode_up_to;

/// Deepest nesting of brackets and of files.
const DEPTH_MAX: usize = 32;
const FILES_MAX: usize = 16_384;

/// A file as read.
pub(super) struct File {
    pub name: FileName,
    /// What loading gets: the text, or the bytes that are none.
    pub raw: Vec<u8>,
    /// Empty if the file is too large or cannot be decoded.
    pub text: Vec<u8>,
}

/// A word or a mark.
pub(super) struct Word {
    pub text: String,
    pub quoted: bool,
    pub place: Span,
}

/// A byte range in one file.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Span {
    /// Index of the file.
    pub file: usize,
    pub bytes: Range<usize>,
    pub line: u32,
}

/// Words up to `;` or `{`, and what stands in the brackets.
pub(super) struct Statement {
    pub words: Vec<Word>,
    pub block: Option<Vec<Statement>>,
    /// All of it.
    pub place: Span,
}

impl Statement {
    pub fn head(&self) -> &str {
        self.words.first().map_or("", |word| word.text.as_str())
    }

    pub fn word(&self, index: usize) -> &str {
        self.words.get(index).map_or("", |word| word.text.as_str())
    }

    pub fn children(&self) -> &[Statement] {
        self.block.as_deref().unwrap_or_default()
    }

    /// This one and every statement in it, outer ones first.
    pub fn each<'t>(&'t self, visit: &mut dyn FnMut(&'t Statement)) {
        visit(self);
        self.children().iter().for_each(|child| child.each(visit));
    }
}

/// All files of a configuration.
#[derive(Default)]
pub(super) struct Tree {
    pub files: Vec<File>,
    pub statements: Vec<Statement>,
    /// Where the resources are among the statements; the first of a name.
    resources: HashMap<String, usize>,
}

impl Tree {
    pub fn read(path: &str, source: &dyn Source) -> Self {
        let mut reader = Reader { source, files: Vec::new(), read: BTreeSet::new() };
        let statements = reader.file(path, 0);
        let mut resources = HashMap::default();
        for (index, statement) in statements.iter().enumerate().filter(|(_, s)| s.head() == "resource") {
            resources.entry(statement.word(1).to_owned()).or_insert(index);
        }
        Self { files: reader.files, statements, resources }
    }

    pub fn resource(&self, name: &str) -> Option<&Statement> {
        self.statements.get(*self.resources.get(name)?)
    }

    /// The outermost statements of a file that reach a line.
    pub fn around(&self, file: usize, line: u32) -> impl Iterator<Item = &Statement> {
        let all = self.statements.iter().filter(move |s| s.place.file == file && s.place.line <= line);
        let last = all.clone().map(|statement| statement.place.line).max().unwrap_or(line);
        all.filter(move |statement| statement.place.line == last)
    }

    /// The statement that sets an option of a resource: in the resource, else in `common`.
    pub fn setting(&self, resource: &str, option: &str) -> Option<&Statement> {
        let common =
            || self.statements.iter().filter(|s| s.head() == "common").find_map(|s| within(s, option));
        self.resource(resource).and_then(|s| within(s, option)).or_else(common)
    }

    /// Every statement, outer ones first.
    pub fn each<'t>(&'t self, visit: &mut dyn FnMut(&'t Statement)) {
        self.statements.iter().for_each(|statement| statement.each(visit));
    }
}

/// The last statement below another one that sets an option, `no-` in front included.
fn within<'t>(statement: &'t Statement, option: &str) -> Option<&'t Statement> {
    let mut found = None;
    for child in statement.children() {
        let head = child.head();
        let names = [Some(head), head.strip_prefix("no-"), super::words::meant(head)];
        if child.block.is_none() && names.contains(&Some(option)) {
            found = Some(child);
        }
        found = within(child, option).or(found);
    }
    found
}

struct Reader<'s> {
    source: &'s dyn Source,
    files: Vec<File>,
    read: BTreeSet<String>,
}

impl Reader<'_> {
    fn file(&mut self, path: &str, depth: usize) -> Vec<Statement> {
        let canonical = self.source.canonical(path);
        if depth > DEPTH_MAX || self.files.len() >= FILES_MAX || !self.read.insert(canonical.clone()) {
            return Vec::new();
        }
        let Ok(bytes) = self.source.read(path) else { return Vec::new() };
        // Loading reports why a file has no text. It needs the bytes, because a pipe can be read only once.
        let (raw, text) = match decode_up_to(&bytes, FILE_SIZE_MAX as u64) {
            Ok(text) => (text.clone().into_bytes(), text),
            Err(_) => (bytes, String::new()),
        };
        let index = self.files.len();
        let name =
            if path == "-" { FileName::new("STDIN", "STDIN") } else { FileName::new(path, &canonical) };
        self.files.push(File { name, raw, text: text.clone().into_bytes() });
        let lexer = Lexer::new(Arc::new(FileName::new(path, &canonical)), &text);
        let mut tokens = Tokens { lexer, file: index };
        let statements = statements(&mut tokens, 0);
        self.with_included(statements, path, depth)
    }

    /// Included files take the place of the statement.
    fn with_included(&mut self, statements: Vec<Statement>, path: &str, depth: usize) -> Vec<Statement> {
        let mut all = Vec::new();
        for statement in statements {
            match (statement.head(), statement.block.is_some()) {
                ("include", false) => {
                    let pattern = match path.rsplit_once('/') {
                        Some((folder, _)) if !statement.word(1).starts_with('/') => {
                            format!("{folder}/{}", statement.word(1))
                        }
                        _ => statement.word(1).to_owned(),
                    };
                    for included in self.source.glob(&pattern) {
                        all.append(&mut self.file(&included, depth + 1));
                    }
                }
                ("skip", _) => {}
                _ => all.push(statement),
            }
        }
        all
    }
}

struct Tokens<'t> {
    lexer: Lexer<'t>,
    file: usize,
}

impl<'t> Tokens<'t> {
    /// None at the end, and where the lexer gives up.
    fn next(&mut self) -> Option<Token<'t>> {
        self.lexer.next().ok().filter(|token| token.kind != Kind::End)
    }

    /// Of the last token.
    fn place(&self) -> Span {
        Span { file: self.file, bytes: self.lexer.span.clone(), line: self.lexer.line }
    }
}

/// Statements up to `}`; brackets too deep end the file.
fn statements(tokens: &mut Tokens<'_>, depth: usize) -> Vec<Statement> {
    let mut done = Vec::new();
    let mut words: Vec<Word> = Vec::new();
    loop {
        let token = tokens.next();
        let ends = token.as_ref().is_none_or(|token| matches!(token.kind, Kind::Punct(b'{' | b'}' | b';')));
        let Some(token) = token else {
            push(&mut done, &mut words, None, None);
            return done;
        };
        let end = tokens.place();
        match token.kind {
            _ if !ends => {
                words.push(Word { quoted: token.kind == Kind::Quoted, text: token.text.into(), place: end });
            }
            Kind::Punct(b'{') if depth < DEPTH_MAX => {
                let block = statements(tokens, depth + 1);
                push(&mut done, &mut words, Some(block), Some(end));
            }
            Kind::Punct(b';') => push(&mut done, &mut words, None, Some(end)),
            _ => {
                push(&mut done, &mut words, None, None);
                return done;
            }
        }
    }
}

fn push(done: &mut Vec<Statement>, words: &mut Vec<Word>, block: Option<Vec<Statement>>, last: Option<Span>) {
    let Some(mut place) = words.first().map(|word| word.place.clone()).or_else(|| {
        // A semicolon of its own says nothing.
        last.clone().filter(|_| block.is_some())
    }) else {
        return;
    };
    let inner = block.iter().flatten().last().map(|statement| statement.place.bytes.end);
    let end = inner.or_else(|| last.map(|last| last.bytes.end));
    place.bytes.end =
        end.or_else(|| words.last().map(|word| word.place.bytes.end)).unwrap_or(place.bytes.end);
    done.push(Statement { words: std::mem::take(words), block, place });
}
