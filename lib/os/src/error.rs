//! Prints an error with its causes.

use std::error::Error;

/// Formats an error and its sources as `what failed: why: why`.
///
/// The errors of our libraries quote their cause, so that one `{error}` in a log line is complete. Context that a program
/// adds with `anyhow` does not. This prints each cause once in both cases.
#[must_use]
pub fn report(error: &(dyn Error + 'static)) -> String {
    let mut text = error.to_string();
    for cause in std::iter::successors(error.source(), |&cause| cause.source()).map(ToString::to_string) {
        if !text.contains(cause.trim_end_matches('.')) {
            text = format!("{}: {cause}", text.trim_end_matches('.'));
        }
    }
    text
}

/// As [`report`], with a final period, for a log line in which another sentence may follow.
#[must_use]
pub fn sentence(error: &(dyn Error + 'static)) -> String {
    let text = report(error);
    if text.ends_with(['.', '?']) { text } else { text + "." }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[derive(Debug, thiserror::Error)]
    #[error("{0}")]
    struct Layer(&'static str, #[source] Option<Box<dyn Error>>);

    #[test]
    fn each_cause_is_printed_once() {
        let root = Layer("No space left on device", None);
        let quoting = Layer("cannot write /a: No space left on device", Some(root.into()));
        let context = Layer("cannot create volume 'web'.", Some(quoting.into()));
        assert_eq!(report(&context), "cannot create volume 'web': cannot write /a: No space left on device");
    }

    #[test]
    fn a_sentence_ends_once() {
        assert_eq!(["a", "a.", "a?"].map(|text| sentence(&Layer(text, None))), ["a.", "a.", "a?"]);
    }
}
