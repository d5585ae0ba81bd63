//! Output of all commands: failures with their exit status, printing to a closed pipe, tables, spelling suggestions.

use std::io::{ErrorKind, Write};
use std::sync::atomic::{AtomicBool, Ordering};

use palisade_conf::options;

// These replace the standard macros, which panic on a closed pipe or terminal and would leave a command half done.
macro_rules! print {
    ($($arguments:tt)+) => { $crate::output::print(&format!($($arguments)+)) };
}

macro_rules! println {
    () => { $crate::output::print("\n") };
    ($($arguments:tt)+) => { $crate::output::print(&(format!($($arguments)+) + "\n")) };
}

macro_rules! eprintln {
    ($($arguments:tt)*) => {{
        use std::io::Write as _;
        let _ = writeln!(std::io::stderr(), $($arguments)*);
    }};
}

static HAS_FAILED: AtomicBool = AtomicBool::new(false);

/// Why a command ends early: a text for stderr (may be empty) and the exit status.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Failure {
    pub code: i32,
    pub text: String,
}

impl Failure {
    pub fn new(code: i32, text: impl Into<String>) -> Self {
        Self { code, text: text.into() }
    }

    /// Prints the text and gives the exit status.
    pub fn report(&self) -> i32 {
        if !self.text.is_empty() {
            eprintln!("{}", self.text.trim_end_matches('\n'));
        }
        self.code
    }
}

impl From<palisade_conf::Error> for Failure {
    fn from(error: palisade_conf::Error) -> Self {
        Self::new(i32::from(error.exit_code()), error.to_string())
    }
}

/// Writes to stdout. A reader that went away must not keep a command from being done.
pub fn print(text: &str) {
    let _ = try_print(text);
}

/// Writes to stdout; false if nobody reads any more.
pub fn try_print(text: &str) -> bool {
    let mut out = std::io::stdout().lock();
    let Err(error) = out.write_all(text.as_bytes()).and_then(|()| out.flush()) else { return true };
    if error.kind() != ErrorKind::BrokenPipe && !HAS_FAILED.swap(true, Ordering::Relaxed) {
        eprintln!("palisade: cannot write to standard output: {error}");
    }
    false
}

/// Whether a write to stdout has failed for a reason other than a closed pipe.
pub fn has_failed() -> bool {
    HAS_FAILED.load(Ordering::Relaxed)
}

/// Rows below a heading, in columns that are as wide as their cells.
pub fn table<const N: usize>(head: [&str; N], rows: impl Iterator<Item = [String; N]>) -> String {
    let lines: Vec<[String; N]> = std::iter::once(head.map(str::to_owned)).chain(rows).collect();
    let width = |column: usize| lines.iter().map(|line| line[column].len()).max().unwrap_or(0);
    let widths: [usize; N] = std::array::from_fn(width);
    let line = |cells: &[String; N]| {
        let padded: String =
            cells.iter().zip(widths).map(|(cell, width)| format!("{cell:width$}  ")).collect();
        format!("{}\n", padded.trim_end())
    };
    lines.iter().map(line).collect()
}

/// Formats seconds since 1970 in the local time zone.
pub fn local_time(seconds: u64) -> String {
    let time = i64::try_from(seconds).ok().and_then(|seconds| jiff::Timestamp::from_second(seconds).ok());
    time.map_or_else(
        || seconds.to_string(),
        |time| time.to_zoned_datetime(jiff::tz::TimeZone::system()).strftime("%Y-%m-%d %H:%M:%S").to_string(),
    )
}

/// ` Did you mean 'X'?` for the closest of some words, if one is close.
pub fn suggestion<'a>(word: &str, words: impl Iterator<Item = &'a str>) -> String {
    options::closest(word, words).map(|known| format!(" Did you mean '{known}'?")).unwrap_or_default()
}

pub const EXIT_USAGE: i32 = 20;

/// Names, separated by commas.
pub fn listed<S: AsRef<str>>(names: impl IntoIterator<Item = S>) -> String {
    names.into_iter().map(|name| name.as_ref().to_owned()).collect::<Vec<_>>().join(", ")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn misspelled_words_get_a_suggestion() {
        let words = ["primary", "secondary"];
        assert_eq!(suggestion("priamry", words.into_iter()), " Did you mean 'primary'?");
        assert_eq!(suggestion("frobnicate", words.into_iter()), "");
    }
}
