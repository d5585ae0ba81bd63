//! Findings as text with the words underlined, and as JSON.

use std::fmt;

use miette::{
    Diagnostic, GraphicalReportHandler, GraphicalTheme, LabeledSpan, MietteError, MietteSpanContents,
    Severity as Level, SourceCode, SourceSpan, SpanContents,
};
use palisade_conf::lint::{Found, RULES, Report, Rule, Severity, Spot};
use serde::Serialize;

/// A finding as the renderer wants it.
struct FindingDiagnostic<'a> {
    found: &'a Found,
    source: Option<Excerpt<'a>>,
}

/// The lines around a finding. For each finding the renderer counts lines from the beginning of the text it is given.
struct Excerpt<'a> {
    file: &'a str,
    text: &'a str,
    /// Where it begins in the file: byte, and line from 0.
    start: usize,
    line: usize,
}

impl<'a> Excerpt<'a> {
    fn around(place: &'a Spot, text: &'a str) -> Option<Self> {
        const LINES: usize = 3;
        let before = text.get(..place.bytes.start)?;
        let behind = text.get(place.bytes.end..)?;
        let start = before.rmatch_indices('\n').nth(LINES).map_or(0, |(at, _)| at + 1);
        let end =
            behind.match_indices('\n').nth(LINES).map_or(text.len(), |(at, _)| place.bytes.end + at + 1);
        let lines = before.get(start..)?.matches('\n').count();
        let line = place.line.saturating_sub(1 + lines);
        Some(Self { file: &place.file, text: text.get(start..end)?, start, line })
    }
}

impl SourceCode for Excerpt<'_> {
    fn read_span<'s>(
        &'s self,
        span: &SourceSpan,
        before: usize,
        after: usize,
    ) -> Result<Box<dyn SpanContents<'s> + 's>, MietteError> {
        let offset = span.offset().checked_sub(self.start).ok_or(MietteError::OutOfBounds)?;
        let found = self.text.read_span(&(offset, span.len()).into(), before, after)?;
        Ok(Box::new(MietteSpanContents::new_named(
            self.file.to_owned(),
            found.data(),
            (found.span().offset() + self.start, found.span().len()).into(),
            found.line() + self.line,
            found.column(),
            found.line_count(),
        )))
    }
}

impl fmt::Display for FindingDiagnostic<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.found.message)
    }
}

impl fmt::Debug for FindingDiagnostic<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

impl std::error::Error for FindingDiagnostic<'_> {}

impl Diagnostic for FindingDiagnostic<'_> {
    fn code<'a>(&'a self) -> Option<Box<dyn fmt::Display + 'a>> {
        Some(Box::new(format!("{}[{}]", self.found.rule.severity.word(), self.found.rule.name)))
    }

    fn severity(&self) -> Option<Level> {
        Some(match self.found.rule.severity {
            Severity::Error => Level::Error,
            Severity::Warning => Level::Warning,
            Severity::Advice => Level::Advice,
        })
    }

    fn help<'a>(&'a self) -> Option<Box<dyn fmt::Display + 'a>> {
        let why = self.found.rule.why;
        Some(match self.found.help.as_str() {
            "" => Box::new(format!("why: {why}")),
            help => Box::new(format!("{help}\nwhy: {why}")),
        })
    }

    fn source_code(&self) -> Option<&dyn SourceCode> {
        self.source.as_ref().map(|source| source as &dyn SourceCode)
    }

    fn labels(&self) -> Option<Box<dyn Iterator<Item = LabeledSpan> + '_>> {
        let place = self.found.place.as_ref()?;
        let span = LabeledSpan::new(None, place.bytes.start, place.bytes.len().max(1));
        Some(Box::new(std::iter::once(span)))
    }
}

/// All findings, and a line that counts them.
pub fn text(reports: &[Report], colours: bool) -> String {
    let theme = if colours { GraphicalTheme::unicode() } else { GraphicalTheme::unicode_nocolor() };
    let renderer = GraphicalReportHandler::new_themed(theme)
        .with_links(false)
        .with_width(palisade_ui::columns())
        .with_context_lines(1);
    let mut text = String::new();
    for report in reports {
        for found in &report.findings {
            let source =
                found.place.as_ref().and_then(|place| Excerpt::around(place, report.files.get(&place.file)?));
            if renderer.render_report(&mut text, &FindingDiagnostic { found, source }).is_err() {
                text.push_str(&found.message);
            }
            text.push('\n');
        }
    }
    let all = || reports.iter().flat_map(|report| &report.findings);
    let count = |severity| all().filter(|found| found.rule.severity == severity).count();
    let (errors, warnings, advice) =
        (count(Severity::Error), count(Severity::Warning), count(Severity::Advice));
    let files: usize = reports.iter().map(|report| report.files.len()).sum();
    text.push_str(&format!("files: {files}, errors: {errors}, warnings: {warnings}, advice: {advice}\n"));
    text
}

#[derive(Serialize)]
struct Json<'a> {
    rule: &'a str,
    severity: &'a str,
    message: &'a str,
    #[serde(skip_serializing_if = "Option::is_none")]
    file: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    line: Option<usize>,
    #[serde(skip_serializing_if = "Option::is_none")]
    column: Option<usize>,
    #[serde(skip_serializing_if = "Option::is_none")]
    text: Option<&'a str>,
    why: &'a str,
    help: &'a str,
}

/// A list of findings.
pub fn json(reports: &[Report]) -> String {
    let mut all = Vec::new();
    for report in reports {
        for found in &report.findings {
            let place = found.place.as_ref();
            all.push(Json {
                rule: found.rule.name,
                severity: found.rule.severity.word(),
                message: &found.message,
                file: place.map(|place| place.file.as_str()),
                line: place.map(|place| place.line),
                column: place.map(|place| place.column),
                text: place.and_then(|place| report.files.get(&place.file)?.get(place.bytes.clone())),
                why: found.rule.why,
                help: &found.help,
            });
        }
    }
    pretty(&all)
}

fn pretty<T: Serialize>(value: &T) -> String {
    // Strings and numbers only: this cannot fail.
    serde_json::to_string_pretty(value).map_or_default(|text| text + "\n")
}

#[derive(Serialize)]
struct JsonRule<'a> {
    rule: &'a str,
    severity: &'a str,
    about: &'a str,
    why: &'a str,
}

/// The rules as JSON.
pub fn rules_json() -> String {
    let all: Vec<JsonRule<'_>> = RULES
        .iter()
        .map(|Rule { name, severity, about, why }| JsonRule {
            rule: name,
            severity: severity.word(),
            about,
            why,
        })
        .collect();
    pretty(&all)
}

/// The rules as text.
pub fn rules() -> String {
    RULES
        .iter()
        .map(|rule| format!("{} ({})\n    {}: {}\n", rule.name, rule.severity.word(), rule.about, rule.why))
        .collect()
}
