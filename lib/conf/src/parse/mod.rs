//! The grammar (spec/drbd-conf.md §3), one function per production. A syntax error stops at once; bad
//! values are collected, as the reference does.

mod connection;
mod resource;
mod section;

use std::borrow::Cow;
use std::collections::BTreeSet;
use std::collections::hash_map::Entry;
use std::io::ErrorKind;
use std::sync::Arc;

use foldhash::HashMap;
use smol_str::SmolStr;

use crate::error::{Error, FileName, Loc, Notice, Problem, Shown};
use crate::lexer::{Kind, Lexer, Token, is_keyword};
use crate::model::{Address, Common, Family, Global, RESOURCES_MAX, Resource};
use crate::options::{self, Class, OptionList, SetOption, Unit};
use crate::source::{self, FILE_SIZE_MAX, Source, is_pattern};

/// Deepest nesting of included files and templates. A template may name itself.
const INCLUDE_DEPTH_MAX: usize = 64;
/// Most files read, each template as often as it is named.
const FILES_MAX: usize = 16_384;

/// A syntax error that ends parsing.
pub(crate) type Parsed<T> = Result<T, Box<Problem>>;

/// The version of the loaded engine, for `require-drbd-module-version-*`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct ModuleVersion(pub u32, pub u32, pub u32);

impl std::fmt::Display for ModuleVersion {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}.{}.{}", self.0, self.1, self.2)
    }
}

/// What parsing leaves behind.
pub(crate) struct Output {
    pub file: Arc<FileName>,
    pub global: Option<Global>,
    pub common: Option<Common>,
    pub resources: Vec<Resource>,
    pub notices: Vec<Notice>,
    pub problems: Vec<Problem>,
}

/// Reads one file. Those it includes have parsers of their own around the same [`Run`].
pub(crate) struct Parser<'r, 't> {
    source: &'r dyn Source,
    run: &'r mut Run,
    lexer: Lexer<'t>,
    /// Line of the token taken last.
    line: u32,
    /// A secret was the last option value: what follows may be part of it.
    after_secret: bool,
    /// Settings of the section that is being read.
    settings: Vec<SetOption>,
}

/// What all files of a configuration add to.
struct Run {
    version: Option<ModuleVersion>,
    files_read: BTreeSet<String>,
    /// Files around the one that is being read.
    depth: usize,
    /// Files begun.
    begun: usize,
    /// Names used once in the whole configuration.
    seen: HashMap<(&'static str, SmolStr), Loc>,
    /// Host names of the resource that is being read, and the lines of their sections.
    hosts_seen: HashMap<SmolStr, u32>,
    /// The same for node ids.
    ids_seen: Vec<(u32, u32)>,
    out: Output,
}

/// What may stand once in one body.
#[derive(Clone, Copy)]
enum Single {
    Protocol,
    Disk,
    Net,
    Options,
    Startup,
    Handlers,
    Proxy,
    Syncer,
    DeviceStatement,
    DiskStatement,
    MetaDiskStatement,
    NodeId,
    Address,
}

impl Single {
    const ALL: usize = Self::Address as usize + 1;

    /// What messages call it.
    fn name(self) -> &'static str {
        match self {
            Single::Protocol => "protocol statement",
            Single::Disk => "disk section",
            Single::Net => "net section",
            Single::Options => "resource options section",
            Single::Startup => "startup section",
            Single::Handlers => "handlers section",
            Single::Proxy => "proxy section",
            Single::Syncer => "syncer section",
            Single::DeviceStatement => "device statement",
            Single::DiskStatement => "disk statement",
            Single::MetaDiskStatement => "meta-disk statement",
            Single::NodeId => "node-id statement",
            Single::Address => "address statement",
        }
    }
}

/// The lines of what stands in one body already; 0 for what does not.
#[derive(Default)]
struct Once([u32; Single::ALL]);

/// Opens a file; the problem says why not.
pub(crate) fn open(source: &dyn Source, path: &str) -> Result<String, Problem> {
    match source::text(source, path) {
        Err(error) if error.kind() == ErrorKind::FileTooLarge => {
            Err(Problem::FileTooLarge { path: path.to_owned(), limit: FILE_SIZE_MAX })
        }
        Ok(text) => Ok(text),
        Err(error) if error.kind() == ErrorKind::IsADirectory => {
            Err(Problem::IsDirectory { path: path.to_owned() })
        }
        Err(error) if matches!(error.kind(), ErrorKind::InvalidData | ErrorKind::TimedOut) => {
            Err(Problem::NoText { path: path.to_owned(), reason: error.to_string() })
        }
        Err(error) => Err(Problem::CannotOpen { path: path.to_owned(), reason: error.to_string() }),
    }
}

impl<'r, 't> Parser<'r, 't> {
    /// Parses `path`, what it includes, and the further files of `options`.
    pub fn run(source: &dyn Source, path: &str, options: &crate::LoadOptions<'_>) -> Result<Output, Error> {
        let text = open(source, path)?;
        let file = Arc::new(if path == "-" {
            FileName::new("STDIN", "STDIN")
        } else {
            FileName::new(path, &source.canonical(path))
        });
        let mut run = Run {
            version: options.module_version,
            files_read: BTreeSet::from([file.canonical.clone()]),
            depth: 0,
            begun: 0,
            seen: HashMap::default(),
            hosts_seen: HashMap::default(),
            ids_seen: Vec::new(),
            out: Output {
                file: Arc::clone(&file),
                global: None,
                common: None,
                resources: Vec::new(),
                notices: Vec::new(),
                problems: Vec::new(),
            },
        };
        run.files_read.extend(options.already_read.iter().map(|path| source.canonical(path)));
        let mut parser = Parser::new(source, &mut run, Lexer::new(file, &text));
        let mut result = parser.file();
        for path in options.more {
            if result.is_ok() {
                result = parser.nested_file(parser.file_name(path), &open(source, path)?);
            }
        }
        if let Err(problem) = result {
            run.out.problems.push(*problem);
        }
        Ok(run.out)
    }

    fn new(source: &'r dyn Source, run: &'r mut Run, lexer: Lexer<'t>) -> Self {
        Self { source, run, lexer, line: 1, after_secret: false, settings: Vec::new() }
    }

    // ---- tokens ----

    fn next(&mut self) -> Parsed<Token<'t>> {
        let token = self.lexer.next()?;
        self.line = token.line;
        Ok(token)
    }

    fn here(&self) -> Loc {
        self.lexer.loc(self.line)
    }

    /// Refuses a second statement of a kind; `key` is what messages call it.
    fn once(&self, once: &mut Once, single: Single, line: u32, key: impl FnOnce() -> String) -> Parsed<()> {
        let Some(first) = once.0.get_mut(single as usize) else { return Ok(()) };
        match *first {
            0 => *first = line,
            first => return Err(self.conflict(single.name(), line, first, key())),
        }
        Ok(())
    }

    fn conflict(&self, what: &'static str, line: u32, first: u32, key: String) -> Box<Problem> {
        let (at, first) = (self.lexer.loc(line), self.lexer.loc(first));
        Box::new(Problem::Conflict { at, first, what, key })
    }

    fn expected<T>(&self, expected: &str, got: &Token<'_>) -> Parsed<T> {
        Err(Box::new(Problem::Expected {
            at: self.lexer.loc(got.line),
            columns: self.lexer.columns(),
            expected: expected.to_owned(),
            got: Shown::new(&got.text, self.after_secret),
        }))
    }

    fn punct(&mut self, punct: u8) -> Parsed<()> {
        if self.lexer.take(punct) {
            self.line = self.lexer.line;
            self.after_secret = false;
            return Ok(());
        }
        let token = self.next()?;
        if token.is(punct) {
            self.after_secret = false;
            return Ok(());
        }
        self.expected(&char::from(punct).to_string(), &token)
    }

    /// A name: quoted, or a word that is no keyword.
    fn string(&mut self, expected: &str) -> Parsed<SmolStr> {
        let token = self.next()?;
        self.name(token, expected)
    }

    fn name(&self, token: Token<'_>, expected: &str) -> Parsed<SmolStr> {
        match token.kind {
            Kind::Quoted => Ok(SmolStr::new(token.text)),
            Kind::Word if !is_keyword(&token.text) => Ok(SmolStr::new(token.text)),
            Kind::WordCut => Err(Box::new(Problem::TokenTooLong {
                at: self.lexer.loc(token.line),
                text: Shown::new(&token.text, false),
            })),
            _ => self.expected(expected, &token),
        }
    }

    fn keyword(&mut self, word: &str, expected: &str) -> Parsed<()> {
        let token = self.next()?;
        if token.keyword() == word { Ok(()) } else { self.expected(expected, &token) }
    }

    /// An integer token; its text.
    fn integer(&mut self) -> Parsed<Cow<'t, str>> {
        let token = self.next()?;
        if token.kind == Kind::Integer { Ok(token.text) } else { self.expected("TK_INTEGER", &token) }
    }

    /// An integer without range, such as a volume number.
    fn plain_integer(&mut self, what: &str) -> Parsed<u32> {
        self.ranged(what, 0, u32::MAX.into()).map(|value| u32::try_from(value).unwrap_or(u32::MAX))
    }

    /// An integer within a range; out of it, a problem is noted and the value passed on cut to the range.
    fn ranged(&mut self, what: &str, min: u64, max: u64) -> Parsed<u64> {
        let text = self.integer()?;
        let value = options::number(&text, Unit::Plain).unwrap_or(u64::MAX);
        if value < min || value > max {
            let (at, what, text) = (self.here(), what.to_owned(), text.to_string());
            self.run.out.problems.push(Problem::OutOfRange { at, what, text, value, min, max });
        }
        Ok(value.clamp(min, max))
    }

    /// Strings up to `{`, at least one.
    fn names_before_brace(&mut self) -> Parsed<Vec<SmolStr>> {
        let first = if self.lexer.sees(b'{') { "TK_STRING" } else { "TK_STRING | '{'" };
        let mut names = vec![self.string(first)?];
        loop {
            let token = self.next()?;
            if token.is(b'{') {
                return Ok(names);
            }
            names.push(self.name(token, "TK_STRING | '{'")?);
            self.at_most(names.len(), 256, "names in one statement")?;
        }
    }

    fn at_most(&self, count: usize, limit: usize, what: &'static str) -> Parsed<()> {
        if count <= limit { Ok(()) } else { Err(Box::new(Problem::TooMany { at: self.here(), what, limit })) }
    }

    /// Refuses a second use of a name in the whole configuration.
    fn unique(&mut self, what: &'static str, name: SmolStr, at: &Loc) -> Parsed<()> {
        match self.run.seen.entry((what, name)) {
            Entry::Occupied(first) => {
                let (key, first, at) = (first.key().1.to_string(), first.get().clone(), at.clone());
                Err(Box::new(Problem::Conflict { at, first, what, key }))
            }
            Entry::Vacant(slot) => {
                slot.insert(at.clone());
                Ok(())
            }
        }
    }

    // ---- files ----

    fn file(&mut self) -> Parsed<()> {
        loop {
            let token = self.next()?;
            let at = self.here();
            match token.keyword() {
                "global" => self.global(&at)?,
                "common" => {
                    self.unique("resource section", "common".into(), &at)?;
                    self.punct(b'{')?;
                    let body = self.resource_body(None)?.body;
                    self.run.out.common = Some(Common { at, body });
                }
                "resource" => {
                    let resource = self.resource()?;
                    self.run.out.resources.push(resource);
                    self.at_most(self.run.out.resources.len(), RESOURCES_MAX, "resources")?;
                }
                "skip" => self.skip()?,
                "include" => self.include()?,
                word if word.starts_with("require-drbd-module-version-") => {
                    let operator = word.rsplit('-').next().unwrap_or_default().to_owned();
                    self.module_version(&operator, &token)?;
                }
                _ if token.kind == Kind::End => return Ok(()),
                _ => return self.unknown_statement(&token),
            }
        }
    }

    fn unknown_statement(&self, token: &Token<'_>) -> Parsed<()> {
        self.expected(
            "global | common | resource | skip | include |\n\trequire-drbd-module-version-{eq,ne,gt,ge,lt,le}",
            token,
        )
    }

    #[allow(clippy::redundant_closure_for_method_calls)] // the method alone is for one lifetime only
    fn nested_file(&mut self, name: FileName, text: &str) -> Parsed<()> {
        self.nested(name, text, |parser| parser.file())
    }

    fn file_name(&self, path: &str) -> FileName {
        FileName::new(path, &self.source.canonical(path))
    }

    /// Parses another file in between.
    fn nested<T>(
        &mut self,
        name: FileName,
        text: &str,
        parse: impl FnOnce(&mut Parser<'_, '_>) -> Parsed<T>,
    ) -> Parsed<T> {
        if self.run.depth >= INCLUDE_DEPTH_MAX {
            let (at, path) = (self.here(), name.given);
            return Err(Box::new(Problem::IncludeTooDeep { at, path, limit: INCLUDE_DEPTH_MAX }));
        }
        self.run.begun += 1;
        self.at_most(self.run.begun, FILES_MAX, "included files and templates")?;
        let name = Arc::new(name);
        self.run.files_read.insert(name.canonical.clone());
        self.run.depth += 1;
        let result = parse(&mut Parser::new(self.source, self.run, Lexer::new(name, text)));
        self.run.depth -= 1;
        result
    }

    /// `name` as seen from the file that is being read.
    fn beside(&self, name: &str) -> String {
        match self.lexer.file.given.rsplit_once('/') {
            Some((folder, _)) if !name.starts_with('/') => format!("{folder}/{name}"),
            _ => name.to_owned(),
        }
    }

    fn include(&mut self) -> Parsed<()> {
        let name = self.string("TK_STRING")?;
        let at = self.here();
        self.punct(b';')?;
        let pattern = self.beside(&name);
        let found = self.source.glob(&pattern);
        if found.is_empty() {
            if is_pattern(&name) {
                self.run.out.notices.push(Notice::NoIncludeMatch { at, pattern: name.into() });
                return Ok(());
            }
            return Err(Box::new(Problem::MissingFile {
                at,
                what: "include",
                path: name.into(),
                reason: None,
            }));
        }
        for path in found {
            let file = self.file_name(&path);
            if self.run.files_read.contains(&file.canonical) {
                continue;
            }
            let text = match open(self.source, &path) {
                Ok(text) => text,
                // Another resource has just been deleted.
                Err(_) if is_pattern(&name) && !self.source.glob(&pattern).contains(&path) => continue,
                Err(Problem::CannotOpen { reason, .. }) => {
                    return Err(Box::new(Problem::MissingFile {
                        at,
                        what: "include",
                        path,
                        reason: Some(reason),
                    }));
                }
                Err(problem) => return Err(Box::new(problem)),
            };
            self.nested_file(file, &text)?;
        }
        Ok(())
    }

    /// Swallows tokens up to the end of the next block; a stray `}` before it has to be made up for.
    fn skip(&mut self) -> Parsed<()> {
        let start = self.here();
        let mut depth = 0_i64;
        loop {
            let token = self.next()?;
            match token.kind {
                Kind::Punct(b'{') => depth += 1,
                Kind::Punct(b'}') if depth == 1 => return Ok(()),
                Kind::Punct(b'}') => depth -= 1,
                Kind::End => return Err(Box::new(Problem::SkipAtEof { at: start })),
                _ => {}
            }
        }
    }

    fn module_version(&mut self, operator: &str, statement: &Token<'_>) -> Parsed<()> {
        let token = self.next()?;
        if token.kind != Kind::Version {
            return self.expected("TK_KMODVERS", &token);
        }
        let at = self.here();
        self.punct(b';')?;
        let mut numbers = token.text.split('.').map(|number| number.parse().unwrap_or(u32::MAX));
        let mut number = || numbers.next().unwrap_or(0);
        let wanted = ModuleVersion(number(), number(), number());
        let Some(running) = self.run.version else {
            self.run.out.problems.push(Problem::NoModuleVersion { at });
            return Ok(());
        };
        // The reference compares unsigned differences, so that `ge` is always true; here the documented
        // meaning is offered (spec/drbd-conf.md §3.4).
        let (operator, holds) = match operator {
            "eq" => ("==", running == wanted),
            "ne" => ("!=", running != wanted),
            "gt" => (">", running > wanted),
            "ge" => (">=", running >= wanted),
            "lt" => ("<", running < wanted),
            "le" => ("<=", running <= wanted),
            _ => return self.unknown_statement(statement),
        };
        if !holds {
            let (running, wanted) = (running.to_string(), wanted.to_string());
            return Err(Box::new(Problem::ModuleVersion { at, running, operator, wanted }));
        }
        Ok(())
    }

    fn global(&mut self, at: &Loc) -> Parsed<()> {
        self.unique("global section", "global".into(), at)?;
        if !self.run.out.resources.is_empty() {
            self.run.out.notices.push(Notice::GlobalAfterResource { at: at.clone() });
        }
        self.punct(b'{')?;
        let mut list = OptionList::default();
        loop {
            let token = self.next()?;
            if token.is(b'}') {
                break;
            }
            let Some(spec) = options::find_in(Class::Global, token.keyword()) else {
                return self.expected("dialog-refresh | minor-count | disable-ip-verification", &token);
            };
            let value = match spec.kind {
                options::Kind::Number { min, max, .. } => {
                    self.ranged(spec.name, min, max)?.to_string().into()
                }
                options::Kind::Enum { words, .. } => {
                    let token = self.next()?;
                    if !words.contains(&token.keyword()) {
                        return self.expected(&words.join(" | "), &token);
                    }
                    token.text.into()
                }
                _ => SmolStr::new_static("yes"),
            };
            self.punct(b';')?;
            list.push(SetOption::new(spec, value));
        }
        self.run.out.global = Some(Global { at: at.clone(), options: list });
        Ok(())
    }

    // ---- addresses ----

    /// `[family] ADDRESS : PORT`.
    fn address(&mut self) -> Parsed<Address> {
        const EXPECTED: &str = "ssocks | sdp | ipv4 | ipv6 | <ipv4 address> ";
        let token = self.next()?;
        let (family, host) = match token.keyword() {
            "ipv6" => {
                self.punct(b'[')?;
                let token = self.next()?;
                if token.kind != Kind::Ipv6 {
                    return self.expected("TK_IPADDR6", &token);
                }
                self.punct(b']')?;
                (Family::Ipv6, token.text)
            }
            word @ ("ipv4" | "sdp" | "ssocks" | "sci") => {
                let family = match word {
                    "ipv4" => Family::Ipv4,
                    "sdp" => Family::Sdp,
                    _ => Family::Ssocks,
                };
                let token = self.next()?;
                if token.kind != Kind::Ipv4 {
                    return self.expected("TK_IPADDR", &token);
                }
                (family, token.text)
            }
            _ if token.kind == Kind::Ipv4 => (Family::Ipv4, token.text),
            _ => return self.expected(EXPECTED, &token),
        };
        self.punct(b':')?;
        let port = self.port()?;
        Ok(Address { family, host: host.into(), port })
    }

    fn port(&mut self) -> Parsed<u16> {
        Ok(u16::try_from(self.ranged("port", 1, 65535)?).unwrap_or(u16::MAX))
    }
}
