//! What was found, as text and as an exit status.

use palisade_conf::lint::Severity;
use serde::Serialize;

use crate::problem::{Level, Problem};

/// Exit statuses: warnings, and errors, were found.
const EXIT_WARNINGS: i32 = 1;
const EXIT_ERRORS: i32 = 2;

/// One result of a look.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct Finding {
    /// What was looked at: `configuration`, `clock`, …
    area: &'static str,
    /// `ok`, `advice`, `warning` or `error`.
    result: &'static str,
    /// The resource, peer or file it is about; empty for the node.
    about: String,
    message: String,
    /// A command, or what to do.
    mend: String,
    #[serde(skip)]
    severity: Option<Severity>,
}

impl Finding {
    /// Nothing to correct.
    pub fn good(area: &'static str, about: &str, message: impl Into<String>) -> Self {
        Self::new(area, None, about, message.into())
    }

    pub fn advice(area: &'static str, about: &str, message: impl Into<String>) -> Self {
        Self::new(area, Some(Severity::Advice), about, message.into())
    }

    pub fn warning(area: &'static str, about: &str, message: impl Into<String>) -> Self {
        Self::new(area, Some(Severity::Warning), about, message.into())
    }

    pub fn error(area: &'static str, about: &str, message: impl Into<String>) -> Self {
        Self::new(area, Some(Severity::Error), about, message.into())
    }

    pub fn new(area: &'static str, severity: Option<Severity>, about: &str, message: String) -> Self {
        let result = severity.map_or("ok", Severity::word);
        Self { area, result, about: about.to_owned(), message, mend: String::new(), severity }
    }

    pub fn of(area: &'static str, Problem { level, about, text, remedy, .. }: Problem) -> Self {
        let severity = match level {
            Level::Bad => Severity::Error,
            Level::Weak => Severity::Warning,
            Level::Busy | Level::Good => Severity::Advice,
        };
        Self::new(area, Some(severity), &about, text).remedy(remedy.join("\n"))
    }

    /// The area, the result and the subject of a warning or an error.
    pub fn labels(&self) -> Option<[String; 3]> {
        (self.severity >= Some(Severity::Warning))
            .then(|| [self.area, self.result, &self.about].map(str::to_owned))
    }

    /// Adds how to fix it.
    pub fn remedy(self, remedy: impl Into<String>) -> Self {
        Self { mend: remedy.into(), ..self }
    }
}

/// One finding a line, and below it how to fix it.
pub fn text(findings: &[Finding]) -> String {
    let mut text = String::new();
    for Finding { area, result, about, message, mend, .. } in findings {
        let about = if about.is_empty() { String::new() } else { format!("{about}: ") };
        text.push_str(&format!("{result:8} {area}: {about}{}\n", one_line(message)));
        for line in mend.lines() {
            text.push_str(&format!("         > {line}\n"));
        }
    }
    let count = |severity| findings.iter().filter(|found| found.severity == Some(severity)).count();
    let (errors, warnings, advice) =
        (count(Severity::Error), count(Severity::Warning), count(Severity::Advice));
    text.push_str(&format!("errors: {errors}, warnings: {warnings}, advice: {advice}\n"));
    text
}

fn one_line(message: &str) -> String {
    message.split_whitespace().collect::<Vec<_>>().join(" ")
}

pub fn status(findings: &[Finding]) -> i32 {
    match findings.iter().filter_map(|found| found.severity).max() {
        Some(Severity::Error) => EXIT_ERRORS,
        Some(Severity::Warning) => EXIT_WARNINGS,
        _ => 0,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_worst_finding_decides_the_exit_status() {
        let good = Finding::good("clock", "", "synchronised");
        let advice = Finding::advice("io_uring", "", "off");
        let warning = Finding::warning("quorum", "r0", "none").remedy("a\nb");
        let error = Finding::error("ports", "r0", "closed\nthere");
        assert_eq!(status(&[]), 0);
        assert_eq!(status(&[good.clone(), advice.clone()]), 0);
        assert_eq!(status(&[warning.clone(), advice.clone()]), 1);
        assert_eq!(status(&[error.clone(), warning.clone()]), 2);
        assert_eq!(
            text(&[good, warning, error]),
            "ok       clock: synchronised\n\
             warning  quorum: r0: none\n         > a\n         > b\n\
             error    ports: r0: closed there\n\
             errors: 1, warnings: 1, advice: 0\n"
        );
    }
}
