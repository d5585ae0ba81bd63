//! Tokens of the configuration language (spec/drbd-conf.md §2). Longest match wins, and among equally long
//! ones the more special class. Keywords are words here; the parser tells them apart by text.

use std::borrow::Cow;
use std::ops::Range;
use std::sync::Arc;

use crate::error::{FileName, Loc, Problem, Shown};

/// Longest unquoted word.
pub(crate) const WORD_LENGTH_MAX: usize = 128;
/// Longest quoted string, in characters or backslash pairs.
pub(crate) const STRING_LENGTH_MAX: usize = 255;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Kind {
    Integer,
    Ipv4,
    Ipv6,
    Version,
    Word,
    /// The first 129 characters of a longer word. As a name it is refused; as an option value it is cut in two.
    WordCut,
    Quoted,
    Punct(u8),
    Other,
    End,
}

pub(crate) struct Token<'t> {
    pub kind: Kind,
    /// Owned only where it differs from the bytes of the file: with backslashes.
    pub text: Cow<'t, str>,
    pub line: u32,
}

impl Token<'_> {
    pub fn is(&self, punct: u8) -> bool {
        self.kind == Kind::Punct(punct)
    }

    /// The text if this token may be a keyword: quoting takes that away.
    pub fn keyword(&self) -> &str {
        if self.kind == Kind::Word { &self.text } else { "" }
    }
}

/// Reads the text of one file.
pub(crate) struct Lexer<'t> {
    text: &'t str,
    /// Bytes of the last token, quotes included.
    pub span: Range<usize>,
    pub line: u32,
    pub file: Arc<FileName>,
}

impl<'t> Lexer<'t> {
    pub fn new(file: Arc<FileName>, text: &'t str) -> Self {
        Self { text, span: 0..0, line: 1, file }
    }

    pub fn loc(&self, line: u32) -> Loc {
        Loc::new(&self.file, line)
    }

    /// Bytes of the last token, counted from the start of its line.
    pub fn columns(&self) -> Range<usize> {
        let before = self.text.as_bytes().get(..self.span.start).unwrap_or_default();
        let start = before.iter().rev().take_while(|byte| **byte != b'\n').count();
        start..start + self.span.len()
    }

    fn part(&self, span: Range<usize>) -> &'t str {
        self.text.get(span).unwrap_or_default()
    }

    /// Moves behind blanks and comments; the next byte.
    #[inline]
    fn skip_blanks(&mut self) -> Option<u8> {
        let mut at = self.span.end;
        let found = loop {
            match self.text.as_bytes().get(at) {
                Some(b' ' | b'\t' | b'\r') => at += 1,
                Some(b'\n') => {
                    self.line = self.line.saturating_add(1);
                    at += 1;
                }
                Some(b'#') => {
                    let rest = self.text.as_bytes().get(at..).unwrap_or_default();
                    at += rest.iter().position(|&byte| byte == b'\n').unwrap_or(rest.len());
                }
                found => break found.copied(),
            }
        };
        self.span = at..at;
        found
    }

    /// Whether the next token is this mark.
    pub fn sees(&mut self, punct: u8) -> bool {
        self.skip_blanks() == Some(punct)
    }

    /// Takes the next token if it is this mark.
    pub fn take(&mut self, punct: u8) -> bool {
        let found = self.sees(punct);
        self.span.end += usize::from(found);
        found
    }

    /// The next token; [`Kind::End`] again and again at the end.
    pub fn next(&mut self) -> Result<Token<'t>, Box<Problem>> {
        let first = self.skip_blanks();
        let rest = self.text.as_bytes().get(self.span.start..).unwrap_or_default();
        // Most tokens are words that cannot be anything else.
        if first.is_some_and(|first| is_word(first) && !first.is_ascii_digit() && first != b'.') {
            let length = word_length(rest);
            if length <= WORD_LENGTH_MAX && rest.get(length) != Some(&b':') {
                return Ok(self.token(Kind::Word, length));
            }
        }
        self.other(first, rest)
    }

    /// Any token that is not plainly a word.
    #[inline(never)]
    fn other(&mut self, first: Option<u8>, rest: &[u8]) -> Result<Token<'t>, Box<Problem>> {
        let (kind, length) = match first {
            None => (Kind::End, 0),
            Some(b'"') => return self.quoted().map_err(Box::new),
            Some(first @ (b'{' | b'}' | b';' | b'[' | b']')) => (Kind::Punct(first), 1),
            Some(first) => word_or_address(first, rest),
        };
        Ok(self.token(kind, length))
    }

    fn token(&mut self, kind: Kind, length: usize) -> Token<'t> {
        self.span.end = self.span.start + length;
        Token { kind, text: Cow::Borrowed(self.part(self.span.clone())), line: self.line }
    }

    fn quoted(&mut self) -> Result<Token<'t>, Problem> {
        let start = self.span.start;
        // It may be a secret, so it stays out of `Debug`.
        let shown = |end: usize| {
            Shown::new(self.part(start..self.text.floor_char_boundary(end.min(start + 20))), true)
        };
        let mut at = start + 1;
        let mut length = 0_usize;
        let mut escaped = false;
        loop {
            let step = match self.text.as_bytes().get(at) {
                Some(b'"') => break,
                Some(b'\\') => 2,
                _ => 1,
            };
            if let None | Some(b'\n') = self.text.as_bytes().get(at + step - 1) {
                return Err(Problem::UnterminatedString { at: self.loc(self.line), text: shown(at + step) });
            }
            escaped |= step == 2;
            at += step;
            length += 1;
            if length > STRING_LENGTH_MAX {
                return Err(Problem::StringTooLong { at: self.loc(self.line), text: shown(at) });
            }
        }
        let raw = self.part(start + 1..at);
        let text = if escaped { Cow::Owned(unescaped(raw)) } else { Cow::Borrowed(raw) };
        self.span.end = at + 1;
        Ok(Token { kind: Kind::Quoted, text, line: self.line })
    }
}

/// Without the backslashes that stand for the character behind them.
fn unescaped(raw: &str) -> String {
    let mut chars = raw.chars();
    let next = || chars.next().map(|c| if c == '\\' { chars.next().unwrap_or(c) } else { c });
    std::iter::from_fn(next).collect()
}

/// Class and length of the token at the start of `rest`, which is neither quoted nor a bracket.
fn word_or_address(first: u8, rest: &[u8]) -> (Kind, usize) {
    let word = word_length(rest);
    let ipv6 = if rest.get(word) == Some(&b':') && may_be_ipv6(rest) { ipv6_length(rest) } else { 0 };
    match word {
        _ if ipv6 > word => (Kind::Ipv6, ipv6),
        0 if first == b':' => (Kind::Punct(b':'), 1),
        0 => (Kind::Other, utf8_length(rest)),
        _ if word > WORD_LENGTH_MAX => (Kind::WordCut, WORD_LENGTH_MAX + 1),
        _ => (classify(rest.get(..word).unwrap_or_default()), word),
    }
}

fn is_word(byte: u8) -> bool {
    /// One look instead of a chain of comparisons for each byte of a file.
    const WORD: [bool; 256] = {
        let mut table = [false; 256];
        let mut byte: u8 = 0;
        while byte < 128 {
            table[byte as usize] = byte.is_ascii_alphanumeric() || matches!(byte, b'/' | b'.' | b'_' | b'-');
            byte += 1;
        }
        table
    };
    WORD[usize::from(byte)]
}

fn word_length(text: &[u8]) -> usize {
    text.iter().position(|&byte| !is_word(byte)).unwrap_or(text.len())
}

/// Length of the character at the start of `text`.
fn utf8_length(text: &[u8]) -> usize {
    (1..=4)
        .find(|&length| text.get(..length).is_some_and(|bytes| std::str::from_utf8(bytes).is_ok()))
        .unwrap_or(1)
}

fn classify(word: &[u8]) -> Kind {
    let digits = |text: &[u8]| !text.is_empty() && text.iter().all(u8::is_ascii_digit);
    let number = match word.split_last() {
        Some((b'M' | b'K' | b'G' | b's', number)) => number,
        _ => word,
    };
    if digits(number) && number.len() <= 8 {
        return Kind::Integer;
    }
    if !word.iter().all(|byte| byte.is_ascii_digit() || *byte == b'.') {
        return Kind::Word;
    }
    let groups = || word.split(|&byte| byte == b'.');
    match groups().count() {
        4 if groups().all(|group| digits(group) && group.len() <= 3) => Kind::Ipv4,
        3 if groups().all(digits) => Kind::Version,
        _ => Kind::Word,
    }
}

/// A group of an IPv6 address has at most four digits, and a colon after it.
fn may_be_ipv6(text: &[u8]) -> bool {
    text.iter().take(5).find(|byte| !byte.is_ascii_hexdigit()) == Some(&b':')
}

/// Longest IPv6 address at the start of `text`: up to six groups, colon, optional group, colon, up to six
/// groups, optional scope; or `::ffff:` and an IPv4 address.
fn ipv6_length(text: &[u8]) -> usize {
    let group = |at: usize| {
        text.get(at..).unwrap_or_default().iter().take(4).take_while(|byte| byte.is_ascii_hexdigit()).count()
    };
    let colon = |at: usize| text.get(at) == Some(&b':');
    let mut best = 0;
    let mut lead = 0;
    for leading in 0..=6 {
        // `lead` is the end of `leading` groups with their separating colons, the last colon left out.
        if leading > 0 {
            let start = if leading == 1 { 0 } else { lead + 1 };
            if leading > 1 && !colon(lead) {
                break;
            }
            let length = group(start);
            if length == 0 {
                break;
            }
            lead = start + length;
        }
        if !colon(lead) {
            continue;
        }
        let middle = lead + 1 + group(lead + 1);
        if !colon(middle) {
            continue;
        }
        let mut end = middle + 1;
        for trailing in 0..6 {
            let start = if trailing == 0 { end } else { end + 1 };
            if trailing > 0 && !colon(end) {
                break;
            }
            let length = group(start);
            if length == 0 {
                break;
            }
            end = start + length;
        }
        best = best.max(end);
    }
    if text.get(..7).is_some_and(|head| head.eq_ignore_ascii_case(b"::ffff:")) {
        let tail = text.get(7..).unwrap_or_default();
        let length = tail.iter().take_while(|&&byte| byte.is_ascii_digit() || byte == b'.').count();
        if classify(tail.get(..length).unwrap_or_default()) == Kind::Ipv4 {
            best = best.max(7 + length);
        }
    }
    if best > 0 && text.get(best) == Some(&b'%') {
        let scope =
            text.get(best + 1..).unwrap_or_default().iter().take_while(|&&byte| is_word(byte)).count();
        if scope > 0 {
            best += 1 + scope;
        }
    }
    best
}

/// Words that are never names unless quoted. `internal`, `protocol`, `plugin` and the words of `startup` are
/// known by their place only.
pub(crate) fn is_keyword(word: &str) -> bool {
    matches!(
        word,
        "global"
            | "common"
            | "resource"
            | "include"
            | "skip"
            | "on"
            | "floating"
            | "stacked-on-top-of"
            | "disk"
            | "net"
            | "options"
            | "startup"
            | "handlers"
            | "proxy"
            | "syncer"
            | "device"
            | "meta-disk"
            | "flexible-meta-disk"
            | "volume"
            | "connection"
            | "connection-mesh"
            | "hosts"
            | "host"
            | "template-file"
            | "node-id"
            | "address"
            | "port"
            | "via"
            | "path"
            | "inside"
            | "outside"
            | "outside-address"
            | "minor"
            | "ipv4"
            | "ipv6"
            | "sdp"
            | "ssocks"
            | "sci"
            | "udev-always-use-vnr"
            | "disable-ip-verification"
            | "minor-count"
            | "dialog-refresh"
            | "cmd-timeout-short"
            | "cmd-timeout-medium"
            | "cmd-timeout-long"
            | "usage-count"
            | "yes"
            | "no"
            | "ask"
            | "tiebreaker"
            | "_this_host"
            | "_remote_host"
            | "_peer_node_id"
            | "_cstate"
            | "_unknown"
            | "_is_standalone"
            | "require-drbd-module-version-eq"
            | "require-drbd-module-version-ne"
            | "require-drbd-module-version-gt"
            | "require-drbd-module-version-ge"
            | "require-drbd-module-version-lt"
            | "require-drbd-module-version-le"
    )
}

/// Whether `text` is read as one word when it stands without quotes.
pub(crate) fn is_bare_word(text: &str) -> bool {
    !text.is_empty() && text.len() <= WORD_LENGTH_MAX && text.bytes().all(is_word)
}

/// Whether `text` is read as a name when it stands without quotes: no keyword, number or address.
pub(crate) fn is_bare_name(text: &str) -> bool {
    is_bare_word(text) && !is_keyword(text) && classify(text.as_bytes()) == Kind::Word
}

#[cfg(test)]
mod tests {
    use super::*;

    fn all(text: &str) -> Vec<(Kind, String)> {
        let file = Arc::new(FileName::new("x", "x"));
        let mut lexer = Lexer::new(file, text);
        let mut tokens = Vec::new();
        loop {
            let token = lexer.next().unwrap();
            if token.kind == Kind::End {
                return tokens;
            }
            tokens.push((token.kind, token.text.to_string()));
        }
    }

    #[test]
    fn classes() {
        for (text, kind) in [
            ("8K", Kind::Integer),
            ("4194304s", Kind::Integer),
            ("400k", Kind::Word),
            ("123456789", Kind::Word),
            ("198.51.100.11", Kind::Ipv4),
            ("9.2.0", Kind::Version),
            ("9.2", Kind::Word),
            ("::1", Kind::Ipv6),
            ("2001:db8::", Kind::Ipv6),
            ("2001:db8:0:1::a", Kind::Ipv6),
            ("1:2:3:4:5:6:7:8", Kind::Ipv6),
            ("::ffff:192.0.2.1", Kind::Ipv6),
            ("fe80::2%br-1.5", Kind::Ipv6),
            ("64K-striping", Kind::Word),
            ("\"on\"", Kind::Quoted),
            ("*", Kind::Other),
            ("é", Kind::Other),
            ("'", Kind::Other),
        ] {
            let tokens = all(text);
            assert_eq!(tokens.len(), 1, "{text}: {tokens:?}");
            assert_eq!(tokens[0].0, kind, "{text}");
        }
    }

    #[test]
    fn comments_strings_and_lines() {
        let tokens = all("a#b\n\"x\\\"y\\\\z\\q\" 1.2.3.4:7 # end");
        let texts: Vec<&str> = tokens.iter().map(|(_, text)| text.as_str()).collect();
        assert_eq!(texts, ["a", "x\"y\\zq", "1.2.3.4", ":", "7"]);
    }
}
