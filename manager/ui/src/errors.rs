//! Reports all reasons why a command fails at once, each on its own line.

use std::fmt;

use anyhow::{Error, Result};

use crate::notice;

/// Several errors as one. Where only one line is possible, semicolons separate them.
#[derive(Debug, Default)]
pub struct Errors(Vec<Error>);

impl Errors {
    pub fn push(&mut self, error: Error) {
        self.0.push(error);
    }

    /// Returns the value, or records the error.
    pub fn ok<T>(&mut self, result: Result<T>) -> Option<T> {
        result.map_err(|error| self.push(error)).ok()
    }

    /// Appends one more error, such as a hint.
    pub fn and(mut self, error: Error) -> Self {
        self.push(error);
        self
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Prints them as warnings.
    pub fn warn(&self) {
        self.messages().iter().for_each(|why| notice(&format!("warning: {why}")));
    }

    /// Fails if there is any error.
    pub fn check(self) -> Result<()> {
        if self.is_empty() { Ok(()) } else { Err(self.into()) }
    }

    /// One message for each error, with its causes. Nested lists are flattened.
    pub fn messages(&self) -> Vec<String> {
        // Downcasting the `anyhow::Error` itself would skip any context that was added to a list.
        let messages = |error: &Error| match (**error).downcast_ref::<Self>() {
            Some(nested) => nested.messages(),
            None => vec![
                (**error)
                    .downcast_ref()
                    .map_or_else(|| palisade_os::error::report(&**error), palisade_conf::Error::with_cause),
            ],
        };
        self.0.iter().flat_map(messages).collect()
    }

    /// Returns all values, or all errors.
    pub fn try_collect<T>(results: impl IntoIterator<Item = Result<T>>) -> Result<Vec<T>> {
        let mut errors = Self::default();
        let values = results.into_iter().filter_map(|result| errors.ok(result)).collect();
        errors.check().map(|()| values)
    }
}

impl From<Error> for Errors {
    fn from(error: Error) -> Self {
        Self(vec![error])
    }
}

impl FromIterator<Error> for Errors {
    fn from_iter<I: IntoIterator<Item = Error>>(errors: I) -> Self {
        Self(errors.into_iter().collect())
    }
}

impl IntoIterator for Errors {
    type Item = Error;
    type IntoIter = std::vec::IntoIter<Error>;

    fn into_iter(self) -> Self::IntoIter {
        self.0.into_iter()
    }
}

impl Extend<Error> for Errors {
    fn extend<I: IntoIterator<Item = Error>>(&mut self, errors: I) {
        self.0.extend(errors);
    }
}

impl fmt::Display for Errors {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.messages().join("; "))
    }
}

impl std::error::Error for Errors {}

#[cfg(test)]
mod tests {
    use super::*;
    use anyhow::anyhow;

    #[test]
    fn each_error_has_one_line_with_its_causes() {
        let list =
            || Errors::try_collect([Err(anyhow!("full").context("alice")), Ok(()), Err(anyhow!("bob"))]);
        let all = Errors::from(list().unwrap_err()).and(list().unwrap_err().context("rollback"));
        assert_eq!(all.messages(), ["alice: full", "bob", "rollback: alice: full; bob"]);
    }
}
