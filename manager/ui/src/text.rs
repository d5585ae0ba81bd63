//! Formats tables, lists, times and spelling suggestions.

use jiff::{Timestamp, ZonedDateTime};
use palisade_conf::options;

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
    options::closest(word, words).map_or_default(|known| format!(" Did you mean '{known}'?"))
}

/// Names, separated by commas.
pub fn listed<S: AsRef<str>>(names: impl IntoIterator<Item = S>) -> String {
    names.into_iter().map(|name| name.as_ref().to_owned()).collect::<Vec<_>>().join(", ")
}

/// Seconds since 1970 in local time: `14:02`, or `Dec 24 14:02` if that is not today.
pub fn moment(seconds: u64) -> Option<String> {
    let now = ZonedDateTime::now();
    let then =
        Timestamp::from_second(seconds.try_into().ok()?).ok()?.to_zoned_datetime(now.time_zone().clone());
    Some(then.strftime(if then.date() == now.date() { "%H:%M" } else { "%b %-d %H:%M" }).to_string())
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
