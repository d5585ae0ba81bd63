//! Why the output of one of Pacemaker's tools cannot be parsed.

/// What is wrong with a tool's output.
#[derive(Debug, thiserror::Error)]
pub enum ParseError {
    /// It is not well-formed XML.
    #[error(transparent)]
    Xml(#[from] quick_xml::Error),
    /// An attribute is malformed.
    #[error(transparent)]
    Attribute(#[from] quick_xml::events::attributes::AttrError),
    /// It is truncated, exceeds a limit, or lacks a part.
    #[error("{0}")]
    Structure(&'static str),
    /// It is XML, but not a CIB.
    #[error("root element is <{0}>, expected <cib>")]
    Root(String),
    /// The CIB has no usable version.
    #[error("missing or invalid version attribute '{0}'")]
    Version(&'static str),
}
