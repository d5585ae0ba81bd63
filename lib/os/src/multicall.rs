//! Dispatches on the name by which the program was called.

use std::ffi::OsString;
use std::path::Path;

/// Finds by which of the `known` names this process was called: that of a link, or its first argument. Returns the name,
/// what belongs to it, and the arguments after it.
pub fn by_name<T: Copy>(known: &[(&'static str, T)]) -> Option<(&'static str, T, Vec<OsString>)> {
    in_words(known, std::env::args_os().collect())
}

fn in_words<T: Copy>(
    known: &[(&'static str, T)],
    mut words: Vec<OsString>,
) -> Option<(&'static str, T, Vec<OsString>)> {
    (0..words.len().min(2)).find_map(|position| {
        let name = Path::new(&words[position]).file_name()?;
        let (name, job) = known.iter().find(|(known, _)| name == *known)?;
        Some((*name, *job, words.split_off(position + 1)))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_link_and_the_first_argument_name_the_job() {
        let found =
            |words: &[&str]| in_words(&[("a", 1), ("b", 2)], words.iter().map(OsString::from).collect());
        assert_eq!(found(&["/usr/lib/b", "a"]), Some(("b", 2, vec!["a".into()])));
        assert_eq!(found(&["palisade-x", "/lib/a", "y"]), Some(("a", 1, vec!["y".into()])));
        assert_eq!(found(&["palisade-x", "y", "a"]), None);
        assert_eq!(found(&[]), None);
    }
}
