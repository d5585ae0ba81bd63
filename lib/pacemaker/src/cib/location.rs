//! Location constraints that keep a role from nodes, compared by what they mean (`spec/fence-peer.md` §3.2).
//!
//! The fence handlers write one rule with the score -INFINITY. It has one `ne` expression for each node that may have
//! the role, and all of them must hold. So every node that is not named is banned, also one that the cluster does not
//! know yet. For a constraint of another form [`Location::read`] gives `None`, and the caller must leave it alone.

use super::xml::Element;
use super::{Cib, Node};

/// The role that a rule is about, whatever its spelling.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Role {
    /// `Master`, `Promoted`.
    Promoted,
    /// `Slave`, `Unpromoted`.
    Unpromoted,
    /// `Started`, or no role: any.
    Started,
    /// `Stopped`.
    Stopped,
}

impl Role {
    /// The role with this spelling; case does not matter.
    #[must_use]
    pub fn parse(text: &str) -> Option<Self> {
        Some(match text.to_ascii_lowercase().as_str() {
            "master" | "promoted" => Self::Promoted,
            "slave" | "unpromoted" => Self::Unpromoted,
            "started" => Self::Started,
            "stopped" => Self::Stopped,
            _ => return None,
        })
    }

    /// Whether keeping this role from a node keeps `other` from it as well.
    #[must_use]
    pub fn covers(self, other: Self) -> bool {
        self == other || self == Self::Started
    }
}

/// "Not the nodes whose attribute has this value."
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Expression {
    /// Its id in the CIB.
    pub id: String,
    /// Node attribute, `#uname` for the name.
    pub attribute: String,
    /// Its value.
    pub value: String,
}

impl Expression {
    fn admits(&self, node: &Node<'_>) -> bool {
        match node.attribute(&self.attribute) {
            // Names are compared as Pacemaker compares them, attributes exactly.
            Some(have) if self.attribute == "#uname" => have.eq_ignore_ascii_case(&self.value),
            have => have == Some(self.value.as_str()),
        }
    }

    fn same(&self, other: &Self) -> bool {
        self.attribute == other.attribute && self.value == other.value
    }
}

/// A constraint in the form of the fence handlers.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Location {
    /// Id of the constraint.
    pub id: String,
    /// Id of its rule.
    pub rule_id: String,
    /// The constrained resource.
    pub resource: String,
    /// How the role is spelled.
    pub role: String,
    /// The nodes that may have the role.
    pub admitted: Vec<Expression>,
}

impl Location {
    /// A constraint read from the CIB, if it has this form.
    #[must_use]
    pub fn read(element: &Element) -> Option<Self> {
        let mut rules = element.children.iter();
        let rule = rules.next().filter(|rule| rule.name == "rule")?;
        let only = rules.next().is_none() && element.get("rsc-pattern").is_none();
        let form = rule.get("score") == Some("-INFINITY")
            && rule.get("boolean-op").is_none_or(|op| op == "and")
            && element.get("role").is_none();
        let expression = |e: &Element| {
            // The type only says how values are ordered; it does not matter for "ne" of texts.
            let plain = e.name == "expression" && e.get("operation") == Some("ne");
            (plain && e.get("value-source").is_none_or(|source| source == "literal")).then_some(())?;
            Some(Expression {
                id: e.id()?.to_owned(),
                attribute: e.get("attribute")?.to_owned(),
                value: e.get("value")?.to_owned(),
            })
        };
        let admitted: Option<Vec<_>> = rule.children.iter().map(expression).collect();
        let role = rule.get("role").unwrap_or("Started");
        (element.name == "rsc_location" && only && form && Role::parse(role).is_some()).then_some(())?;
        Some(Self {
            id: element.id()?.to_owned(),
            rule_id: rule.id()?.to_owned(),
            resource: element.get("rsc")?.to_owned(),
            role: role.to_owned(),
            admitted: admitted?,
        })
    }

    /// The constraint as XML, attributes in the order of `spec/fence-peer.md` §7.
    #[must_use]
    pub fn to_element(&self) -> Element {
        let rule = [("role", self.role.as_str()), ("score", "-INFINITY"), ("id", &self.rule_id)];
        let rule =
            Element::new("rule", &rule).with(self.admitted.iter().map(Expression::to_element).collect());
        Element::new("rsc_location", &[("rsc", &self.resource), ("id", &self.id)]).with(vec![rule])
    }

    /// Whether this keeps the role from that node.
    #[must_use]
    pub fn bans(&self, node: &Node<'_>) -> bool {
        // A rule without expressions holds for every node.
        !self.admitted.iter().any(|expression| expression.admits(node))
    }

    /// Whether every node that `other` bans is banned by this one as well, for the same resource and role.
    #[must_use]
    pub fn at_least_as_strict_as(&self, other: &Self) -> bool {
        let covers = match (Role::parse(&self.role), Role::parse(&other.role)) {
            (Some(own), Some(others)) => own.covers(others),
            _ => false,
        };
        covers
            && self.resource == other.resource
            && self.admitted.iter().all(|have| other.admitted.iter().any(|may| may.same(have)))
    }

    /// Whether both mean the same.
    #[must_use]
    pub fn means_the_same_as(&self, other: &Self) -> bool {
        self.at_least_as_strict_as(other) && other.at_least_as_strict_as(self)
    }

    /// This constraint without the expressions that admit one of `nodes`. It never admits a node that was banned.
    #[must_use]
    pub fn without(&self, nodes: &[Node<'_>]) -> Self {
        let keep = |expression: &&Expression| !nodes.iter().any(|node| expression.admits(node));
        Self { admitted: self.admitted.iter().filter(keep).cloned().collect(), ..self.clone() }
    }
}

impl Expression {
    fn to_element(&self) -> Element {
        let attributes = [
            ("attribute", self.attribute.as_str()),
            ("operation", "ne"),
            ("value", self.value.as_str()),
            ("id", self.id.as_str()),
        ];
        Element::new("expression", &attributes)
    }
}

impl Cib {
    /// The constraint with that id, whatever its kind.
    #[must_use]
    pub fn constraint(&self, id: &str) -> Option<&Element> {
        self.configuration("constraints")?.children.iter().find(|constraint| constraint.id() == Some(id))
    }
}
