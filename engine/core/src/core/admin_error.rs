//! Why a command was refused.

use crate::tables::refusal::{ConfigError, Refusal};

/// A command's refusal.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct AdminError {
    /// State-change result (negative) or configuration error (101..=176), `spec/state-machine.md` §3.1.
    pub code: i32,
    /// The reference's text.
    pub text: String,
    /// Explanations for the administrator.
    pub info: Vec<String>,
}

impl AdminError {
    /// The refusal with one more explanation.
    pub(crate) fn because(mut self, info: impl Into<String>) -> Self {
        self.info.push(info.into());
        self
    }
}

impl std::fmt::Display for AdminError {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "({}) {}", self.code, self.text)?;
        for i in &self.info {
            write!(f, "; {i}")?;
        }
        Ok(())
    }
}

impl std::error::Error for AdminError {}

impl From<Refusal> for AdminError {
    fn from(r: Refusal) -> Self {
        Self { code: r.code(), text: r.to_string(), info: Vec::new() }
    }
}

impl From<ConfigError> for AdminError {
    fn from(e: ConfigError) -> Self {
        Self { code: e.code(), text: e.to_string(), info: Vec::new() }
    }
}

pub(crate) type Answer = Result<(), AdminError>;

pub(crate) fn unknown_peer() -> AdminError {
    ConfigError::InvalidPeerNodeId.into()
}

pub(crate) fn unknown_volume() -> AdminError {
    ConfigError::MinorUnknown.into()
}

/// The refusal to give up the last copy.
pub(crate) fn only_holder() -> AdminError {
    let info = vec!["This is the only replica that has every write.".to_owned()];
    AdminError { info, ..Refusal::NoUpToDateData.into() }
}
