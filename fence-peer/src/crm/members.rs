//! Which nodes may have the role, and which are banned. DRBD's host names and node ids are matched with the cluster's
//! node names (`spec/fence-peer.md` §3.1 4).

use palisade_pacemaker::Environment;
use palisade_pacemaker::cib::{Cib, Expression, Location, Node};
use palisade_pacemaker::handler::UpToDateNodes;

use super::options::Options;

/// One node of the DRBD resource.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Member {
    /// DRBD's node id, if it has one.
    pub id: Option<u8>,
    /// Its name in the cluster, or its host name if the cluster knows no such node.
    pub name: String,
    /// Whether the cluster knows it.
    pub known: bool,
}

/// The nodes of a resource, split.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Members {
    /// This node, in every name it has.
    pub own: Vec<Member>,
    /// Nodes with current data, in the order of their node ids; this one is among them.
    pub included: Vec<Member>,
    /// The others.
    pub excluded: Vec<Member>,
    /// A peer was lost, and its name is not known.
    pub peer_unknown: bool,
}

/// Why the nodes cannot be split.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum MembersError {
    /// The mask makes no sense.
    #[error("Invalid node mask UP_TO_DATE_NODES='{0}'.")]
    Mask(String),
    /// A node id makes no sense.
    #[error("Invalid node ID '{0}' in the environment.")]
    NodeId(String),
    /// No own node id, or no name for it.
    #[error("UP_TO_DATE_NODES is set, but DRBD_MY_NODE_ID and DRBD_NODE_ID_<n> do not identify this node.")]
    NoOwn,
    /// This node has no current data.
    #[error("This node is not in UP_TO_DATE_NODES; it has no data to protect.")]
    NotUpToDate,
}

/// The nodes of the cluster that have these host names.
fn resolve(cib: &Cib, id: Option<u8>, names: &str) -> Vec<Member> {
    let known = |node: Node<'_>| Member { id, name: node.name.to_owned(), known: true };
    // A name with blanks in it is one name if the cluster has such a node.
    if let Some(node) = cib.nodes().find(|node| node.name == names) {
        return vec![known(node)];
    }
    let foreign = |name: &str| Member { id, name: name.to_owned(), known: false };
    let each = names.split_whitespace().map(|name| cib.node(name).map_or_else(|| foreign(name), known));
    let all: Vec<Member> = each.collect();
    // Of several host names those that the cluster knows count.
    let some_known = all.iter().any(|member| member.known);
    all.into_iter().filter(|member| member.known || !some_known).collect()
}

/// Mask of the node ids of the resource that the cluster does not know.
pub fn unknown_to_cluster(cib: &Cib, environment: &Environment) -> u32 {
    let unknown =
        |(id, names): &(u8, String)| resolve(cib, Some(*id), names).iter().all(|member| !member.known);
    environment.nodes().into_iter().filter(unknown).fold(0, |mask, (id, _)| mask | 1 << id)
}

impl Members {
    /// Splits the nodes for fencing. `host` is this machine's name; `own_name` asks the cluster for the name
    /// of this node and is called only if that host name is not one of the cluster's. `outsiders` is a mask of
    /// node ids that need no fencing.
    ///
    /// # Errors
    /// If DRBD's mask or ids make no sense, or this node is not among those with current data.
    pub fn for_fencing(
        cib: &Cib,
        environment: &Environment,
        host: &str,
        outsiders: u32,
        own_name: impl FnOnce() -> Option<String>,
    ) -> Result<Self, MembersError> {
        let own_id = environment.my_node_id().map_err(|invalid| MembersError::NodeId(invalid.0))?;
        match environment.up_to_date_nodes() {
            UpToDateNodes::Malformed(text) => Err(MembersError::Mask(text)),
            UpToDateNodes::Mask(mask) => {
                let own_id = own_id.ok_or(MembersError::NoOwn)?;
                if mask & (1 << own_id) == 0 {
                    return Err(MembersError::NotUpToDate);
                }
                let lost = environment.peer_node_id().map_err(|invalid| MembersError::NodeId(invalid.0))?;
                // A peer was lost. If the mask does not tell which one, its node id does.
                let full = environment.nodes().keys().all(|id| (mask | outsiders) & (1 << id) != 0);
                let mask = lost.filter(|id| full && *id != own_id).map_or(mask, |id| mask & !(1 << id));
                Self::by_mask(cib, environment, own_id, mask, outsiders, own_name)
            }
            UpToDateNodes::Absent => Self::by_name(cib, environment, own_id, host, own_name),
        }
    }

    /// Splits by node ids. `outsiders` are neither included nor excluded.
    ///
    /// # Errors
    /// If the own node id has no name.
    pub fn by_mask(
        cib: &Cib,
        environment: &Environment,
        own_id: u8,
        mask: u32,
        outsiders: u32,
        own_name: impl FnOnce() -> Option<String>,
    ) -> Result<Self, MembersError> {
        let nodes = environment.nodes();
        let own_names = nodes.get(&own_id).ok_or(MembersError::NoOwn)?;
        let own = own_member(cib, Some(own_id), own_names, own_name);
        let mut included = Vec::new();
        let mut excluded = Vec::new();
        for (id, names) in &nodes {
            if *id == own_id {
                included.extend(own.iter().cloned());
            } else if mask & (1 << id) != 0 {
                included.extend(resolve(cib, Some(*id), names));
            } else if outsiders & (1 << id) == 0 {
                excluded.extend(resolve(cib, Some(*id), names));
            }
        }
        excluded.retain(|member| !own.iter().any(|own| own.name == member.name));
        Ok(Self { own, included, excluded, peer_unknown: false })
    }

    fn by_name(
        cib: &Cib,
        environment: &Environment,
        own_id: Option<u8>,
        host: &str,
        own_name: impl FnOnce() -> Option<String>,
    ) -> Result<Self, MembersError> {
        let nodes = environment.nodes();
        let own_names = own_id.and_then(|id| nodes.get(&id)).map_or(host, String::as_str);
        let own = own_member(cib, own_id, own_names, own_name);
        let is_own = |name: &str| own.iter().any(|own| own.name == name);
        let lost = environment.peer_node_id().map_err(|invalid| MembersError::NodeId(invalid.0))?;
        let mut excluded: Vec<Member> =
            environment.peers().iter().flat_map(|peer| resolve(cib, None, peer)).collect();
        if excluded.is_empty()
            && let Some((id, names)) = lost.and_then(|id| nodes.get(&id).map(|names| (id, names)))
        {
            excluded = resolve(cib, Some(id), names);
        }
        if excluded.is_empty() {
            let mut others =
                cib.nodes().filter(|node| node.is_configured() && !node.is_ping() && !is_own(node.name));
            if let (Some(node), None) = (others.next(), others.next()) {
                excluded.push(Member { id: None, name: node.name.to_owned(), known: true });
            }
        }
        excluded.retain(|member| !is_own(&member.name));
        let peer_unknown = excluded.is_empty();
        Ok(Self { included: own.clone(), own, excluded, peer_unknown })
    }

    /// Whether this constraint keeps the role from this node.
    #[must_use]
    pub fn rejects_own(&self, cib: &Cib, location: &Location) -> bool {
        !self.own.iter().any(|member| admits(cib, location, member))
    }

    /// Whether this constraint lets the peer with that node id have the role.
    #[must_use]
    pub fn admits_peer(&self, cib: &Cib, location: &Location, id: Option<u8>) -> bool {
        let mut all = self.included.iter().chain(&self.excluded);
        all.any(|member| member.id.is_some() && member.id == id && admits(cib, location, member))
    }

    /// All nodes of the resource as the cluster knows them. `None` if the cluster does not know one of them, or if DRBD
    /// gave no node ids.
    #[must_use]
    pub fn nodes<'a>(&self, cib: &'a Cib) -> Option<Vec<Node<'a>>> {
        let all = self.included.iter().chain(&self.excluded);
        all.map(|member| cib.nodes().find(|node| member.id.is_some() && node.name == member.name)).collect()
    }

    /// The excluded nodes as the cluster knows them.
    #[must_use]
    pub fn excluded_nodes<'a>(&self, cib: &'a Cib) -> Vec<Node<'a>> {
        cib.nodes().filter(|node| self.excluded.iter().any(|member| member.name == node.name)).collect()
    }
}

fn admits(cib: &Cib, location: &Location, member: &Member) -> bool {
    match cib.nodes().find(|node| node.name == member.name) {
        Some(node) => !location.bans(&node),
        None => {
            let named =
                |e: &Expression| e.attribute == "#uname" && e.value.eq_ignore_ascii_case(&member.name);
            location.admitted.iter().any(named)
        }
    }
}

fn own_member(
    cib: &Cib,
    id: Option<u8>,
    names: &str,
    own_name: impl FnOnce() -> Option<String>,
) -> Vec<Member> {
    let found = resolve(cib, id, names);
    if found.iter().any(|member| member.known) {
        return found;
    }
    match own_name() {
        Some(name) => vec![Member { id, known: cib.node(&name).is_some(), name }],
        None => found,
    }
}

/// Names of the constraint's elements (`spec/fence-peer.md` §7).
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Ids {
    stem: String,
    target: String,
}

impl Ids {
    /// Ids for this resource and what is constrained.
    #[must_use]
    pub fn new(prefix: &str, resource: &str, target: &str) -> Self {
        let ends_so = prefix.ends_with(&format!("-{resource}")) || prefix == resource;
        let stem = if ends_so { prefix.to_owned() } else { format!("{prefix}-{resource}") };
        Self { stem: xml_name(&stem), target: target.to_owned() }
    }

    /// Of the constraint.
    #[must_use]
    pub fn location(&self) -> String {
        format!("{}-{}", self.stem, self.target)
    }

    fn rule(&self) -> String {
        format!("{}-rule-{}", self.stem, self.target)
    }

    /// With 8.4 it holds no node id.
    fn expression(&self, id: Option<u8>, nth: usize) -> String {
        let nth = if nth == 0 { String::new() } else { format!("-{nth}") };
        match id {
            Some(id) => format!("{}-expr-{id}{nth}-{}", self.stem, self.target),
            None => format!("{}-expr{nth}-{}", self.stem, self.target),
        }
    }
}

/// What the schema takes as an id: characters it refuses become underscores.
fn xml_name(text: &str) -> String {
    let allowed = |c: char| c.is_alphanumeric() || matches!(c, '.' | '-' | '_');
    let name: String = text.chars().map(|c| if allowed(c) { c } else { '_' }).collect();
    let starts_well = name.starts_with(|c: char| c.is_alphabetic() || c == '_');
    if starts_well { name } else { format!("_{name}") }
}

/// How the schema in use spells the role: `Promoted` exists from 3.7 on, `Master` before 4.0.
#[must_use]
pub fn role_for_schema(role: &str, schema: &[u32]) -> String {
    match role {
        "Master" if schema >= &[4, 0][..] => "Promoted",
        "Promoted" if !schema.is_empty() && schema < &[3, 7][..] => "Master",
        other => other,
    }
    .to_owned()
}

/// The constraint that lets only `admitted` have the role, and what has to be said about it.
#[must_use]
pub fn desired(cib: &Cib, options: &Options, ids: &Ids, members: &Members) -> (Location, Option<String>) {
    let mut complaint = None;
    let attribute = options.attribute.as_deref().filter(|attribute| {
        let value = |member: &Member| cib.node(&member.name).and_then(|node| node.attribute(attribute));
        let shared = members
            .excluded
            .iter()
            .find(|lost| value(lost).is_some() && members.included.iter().any(|m| value(m) == value(lost)));
        if let Some(lost) = shared {
            complaint = Some(format!(
                "{} has the same {attribute} as an UpToDate node; using node names instead.",
                lost.name
            ));
        }
        shared.is_none()
    });
    let admitted = expressions(cib, ids, attribute, &members.included);
    let location = Location {
        id: ids.location(),
        rule_id: ids.rule(),
        resource: ids.target.clone(),
        role: role_for_schema(&options.role, &cib.schema()),
        admitted,
    };
    (location, complaint)
}

/// One expression per member: its value of the attribute, or its name where it has none.
#[must_use]
pub fn expressions(cib: &Cib, ids: &Ids, attribute: Option<&str>, members: &[Member]) -> Vec<Expression> {
    let mut all: Vec<Expression> = Vec::new();
    for member in members {
        let value = attribute.and_then(|name| Some((name, cib.node(&member.name)?.attribute(name)?)));
        let (attribute, value) = value.unwrap_or(("#uname", &member.name));
        let nth = (0..).find(|nth| {
            let id = ids.expression(member.id, *nth);
            !all.iter().any(|have| have.id == id)
        });
        all.push(Expression {
            id: ids.expression(member.id, nth.unwrap_or(0)),
            attribute: attribute.to_owned(),
            value: value.to_owned(),
        });
    }
    all
}
