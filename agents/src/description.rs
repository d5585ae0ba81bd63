//! The output of an agent's `meta-data` action: an XML description that is valid against the OCF document type, the
//! schema of resource-agents and those of pcs (`spec/ocf-agents.md` §1.7).

use std::fmt::Write;

use palisade_pacemaker::Environment;
use quick_xml::escape::escape;
use quick_xml::events::attributes::Attribute;

/// Type of a parameter in the meta-data.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Kind {
    /// Any text.
    String,
    /// A decimal number.
    Integer,
    /// A truth value (`spec/ocf-agents.md` §1.9).
    Boolean,
}

impl Kind {
    /// The word of the meta-data.
    pub const fn word(self) -> &'static str {
        match self {
            Self::String => "string",
            Self::Integer => "integer",
            Self::Boolean => "boolean",
        }
    }
}

/// One row of the table.
#[derive(Debug)]
pub struct Definition {
    /// Name, without `OCF_RESKEY_`.
    pub name: &'static str,
    /// Type.
    pub kind: Kind,
    /// Value when Pacemaker gives none; `None` for a parameter that must be given.
    pub default: Option<&'static str>,
    /// Whether no two resources may have the same value.
    pub unique: bool,
    /// One line.
    pub short: &'static str,
    /// Everything.
    pub long: &'static str,
}

/// A parameter with a default.
pub const fn optional(
    name: &'static str,
    kind: Kind,
    default: &'static str,
    short: &'static str,
    long: &'static str,
) -> Definition {
    Definition { name, kind, default: Some(default), unique: false, short, long }
}

/// A text that must be given.
pub const fn required(name: &'static str, short: &'static str, long: &'static str) -> Definition {
    Definition { name, kind: Kind::String, default: None, unique: false, short, long }
}

/// An action that an agent advertises.
pub struct Operation {
    /// Its name.
    pub name: &'static str,
    /// Advised timeout.
    pub timeout_s: u32,
    /// Interval in seconds and, for a promotable agent, whether it is the promoted role's.
    pub recurring: Option<(u32, Option<bool>)>,
}

/// An action that does not recur.
pub const fn once(name: &'static str, timeout_s: u32) -> Operation {
    Operation { name, timeout_s, recurring: None }
}

/// The actions of an agent without roles, given the timeout of start and stop, and the interval of the monitor.
pub const fn operations(timeout_s: u32, interval_s: u32) -> [Operation; 5] {
    [
        once("start", timeout_s),
        once("stop", timeout_s),
        Operation { name: "monitor", timeout_s: 20, recurring: Some((interval_s, None)) },
        once("meta-data", 5),
        once("validate-all", 20),
    ]
}

/// An agent.
pub struct Description<'a> {
    /// Its type, such as `drbd`.
    pub name: &'a str,
    /// One line.
    pub short: &'a str,
    /// The full description.
    pub long: &'a str,
    /// Its instance parameters.
    pub parameters: &'a [&'a Definition],
    /// Its actions.
    pub operations: &'a [Operation],
}

impl Description<'_> {
    /// Renders the document. Roles have the names of Pacemaker 2.1 and later unless the caller says that it
    /// speaks the older version 1.0 of the interface.
    pub fn render(&self, env: &Environment) -> String {
        let roles = match env.get("OCF_RA_VERSION_MINOR") {
            Some("0") => ["Slave", "Master"],
            _ => ["Unpromoted", "Promoted"],
        };
        let mut xml = format!(
            "<?xml version=\"1.0\"?>\n<!DOCTYPE resource-agent SYSTEM \"ra-api-1.dtd\">\n\
         <resource-agent name=\"{}\" version=\"{}\">\n<version>1.0</version>\n",
            self.name,
            env!("CARGO_PKG_VERSION"),
        );
        element(&mut xml, "", "longdesc", self.long);
        element(&mut xml, "", "shortdesc", self.short);
        xml.push_str("<parameters>\n");
        for definition in self.parameters {
            // Writing to a string cannot fail, here and below.
            let _ = writeln!(
                xml,
                "  <parameter name=\"{}\" unique=\"{}\" required=\"{}\">",
                definition.name,
                u8::from(definition.unique),
                u8::from(definition.default.is_none()),
            );
            element(&mut xml, "    ", "longdesc", definition.long);
            element(&mut xml, "    ", "shortdesc", definition.short);
            let _ = write!(xml, "    <content type=\"{}\"", definition.kind.word());
            if let Some(default) = definition.default {
                let _ = write!(xml, " default=\"{}\"", Attribute::from(("default", default)).value);
            }
            xml.push_str("/>\n  </parameter>\n");
        }
        xml.push_str("</parameters>\n<actions>\n");
        for operation in self.operations {
            let _ = write!(xml, "  <action name=\"{}\" timeout=\"{}s\"", operation.name, operation.timeout_s);
            if let Some((interval, promoted)) = operation.recurring {
                let _ = write!(xml, " interval=\"{interval}s\"");
                if let Some(promoted) = promoted {
                    let _ = write!(xml, " role=\"{}\"", roles[usize::from(promoted)]);
                }
            }
            xml.push_str("/>\n");
        }
        xml.push_str("</actions>\n</resource-agent>\n");
        xml
    }
}

fn element(xml: &mut String, indent: &str, name: &str, text: &str) {
    let _ = writeln!(xml, "{indent}<{name} lang=\"en\">{}</{name}>", escape(text));
}
