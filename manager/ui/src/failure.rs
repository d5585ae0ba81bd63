//! An error with its exit status, for the tools whose statuses are fixed.

pub const EXIT_USAGE: i32 = 20;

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

    /// Prints the text and returns the exit status.
    pub fn report(&self) -> i32 {
        if !self.text.is_empty() {
            crate::errln!("{}", self.text.trim_end_matches('\n'));
        }
        self.code
    }
}

impl From<palisade_conf::Error> for Failure {
    fn from(error: palisade_conf::Error) -> Self {
        Self::new(i32::from(error.exit_code()), error.to_string())
    }
}
