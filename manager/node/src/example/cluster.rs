//! A part of a Pacemaker configuration. [`super::crmsh`], [`super::pcs`] and [`super::xml`] each write the whole of it, so
//! that one example has one meaning in every form.

/// What Pacemaker is told.
#[derive(Debug, Default)]
pub struct Cluster {
    /// Cluster properties.
    pub properties: Vec<Setting>,
    pub resources: Vec<Resource>,
    pub constraints: Vec<Constraint>,
}

/// A name and its value.
pub type Setting = (&'static str, String);

#[derive(Debug)]
pub enum Resource {
    Primitive(Primitive),
    Group { id: String, members: Vec<Primitive>, meta: Vec<Setting> },
    Clone { id: String, of: Primitive, meta: Vec<Setting> },
}

#[derive(Debug)]
pub struct Primitive {
    pub id: String,
    /// As `ocf:heartbeat:IPaddr2` or `stonith:fence_ipmilan`.
    pub agent: String,
    pub parameters: Vec<(String, String)>,
    pub meta: Vec<Setting>,
}

/// Roles of a promotable clone's instances.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Role {
    Promoted,
    Unpromoted,
}

/// An action of a resource that others are ordered by.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Action {
    Start,
    Promote,
}

impl Action {
    pub fn word(self) -> &'static str {
        match self {
            Self::Start => "start",
            Self::Promote => "promote",
        }
    }
}

#[derive(Debug)]
pub enum Constraint {
    /// `who` runs only where `with` runs, or is promoted.
    Colocation { id: String, rsc: String, with: String, promoted: bool },
    /// `then` starts only after `first`. If it is not binding, a `then` that runs already is left alone.
    Order { id: String, first: (Action, String), then: String, mandatory: bool },
    /// `who` never runs on a node.
    Never { id: String, rsc: String, node: String },
    /// `rsc` runs, and is probed, only on these nodes.
    OnlyOn { id: String, rsc: String, nodes: Vec<String> },
    /// A promotable clone is never promoted on a node.
    NeverPromoted { id: String, rsc: String, node: String },
    /// A promotable clone gets `score` more for its promotion on the nodes that pass all tests.
    PreferPromoted { id: String, rsc: String, score: u32, tests: Vec<Comparison> },
}

/// Compares a node attribute with a number.
#[derive(Debug)]
pub struct Comparison {
    pub attribute: String,
    /// As `ne` or `gte`. Pacemaker compares numerically for the latter.
    pub operation: &'static str,
    pub value: u32,
}

impl Comparison {
    /// The rule that all of them hold, as crmsh and pcs write it.
    pub fn all(tests: &[Self]) -> String {
        let text =
            |test: &Self| format!("{} {} {}", super::shell_word(&test.attribute), test.operation, test.value);
        tests.iter().map(text).collect::<Vec<_>>().join(" and ")
    }
}

impl Constraint {
    pub fn id(&self) -> &str {
        let (Self::Colocation { id, .. }
        | Self::Order { id, .. }
        | Self::Never { id, .. }
        | Self::OnlyOn { id, .. }
        | Self::PreferPromoted { id, .. }
        | Self::NeverPromoted { id, .. }) = self;
        id
    }
}

/// An operation of an agent; times are in seconds.
#[derive(Debug, Clone, Copy)]
pub struct Operation {
    pub name: &'static str,
    pub role: Option<Role>,
    pub interval_s: u32,
    pub timeout_s: u32,
    start_delay_s: u32,
}

impl Operation {
    /// The first run of a monitor would otherwise compete with the rest of a failover.
    const fn delayed(self) -> Self {
        Self { start_delay_s: 1, ..self }
    }

    /// All that follows its name.
    pub fn attributes(&self, roles: RoleNames) -> Vec<Setting> {
        let delay = (self.start_delay_s > 0).then_some(("start-delay", self.start_delay_s));
        let times = [("interval", self.interval_s), ("timeout", self.timeout_s)].into_iter().chain(delay);
        let role = self.role.map(|role| ("role", roles.name(role).to_owned()));
        role.into_iter().chain(times.map(|(name, seconds)| (name, format!("{seconds}s")))).collect()
    }
}

const fn once(name: &'static str, timeout_s: u32) -> Operation {
    Operation { name, role: None, interval_s: 0, timeout_s, start_delay_s: 0 }
}

const fn monitor(interval_s: u32, timeout_s: u32) -> Operation {
    Operation { name: "monitor", role: None, interval_s, timeout_s, start_delay_s: 0 }
}

const fn monitor_as(role: Role, interval_s: u32, timeout_s: u32) -> Operation {
    Operation { name: "monitor", role: Some(role), interval_s, timeout_s, start_delay_s: 0 }
}

/// The parameter of `ocf:palisade:drbd` for a clone without `notify=true`.
pub const WITHOUT_NOTIFICATIONS: &str = "ignore_missing_notifications";

/// Its operations then.
const UNNOTIFIED: &[Operation] = &[
    once("start", 240),
    once("stop", 100),
    once("promote", 90),
    once("demote", 90),
    monitor_as(Role::Promoted, 10, 20).delayed(),
    monitor_as(Role::Unpromoted, 3, 20).delayed(),
];

/// The times that each agent advises; longer for NFS and iSCSI, which exceed them on a busy node.
/// pcs would add them by itself and crmsh would not, so every form names them.
/// A name that ends in a colon stands for its whole class.
const OPERATIONS: &[(&str, &[Operation])] = &[
    (
        "ocf:palisade:drbd",
        &[
            once("start", 240),
            once("stop", 100),
            once("promote", 90),
            once("demote", 90),
            once("notify", 90),
            monitor_as(Role::Promoted, 10, 20),
            monitor_as(Role::Unpromoted, 20, 20),
        ],
    ),
    // These monitors are cheap. Their timeouts are long, so that an overloaded node is not taken for a broken one.
    ("ocf:palisade:Filesystem", &[once("start", 120), once("stop", 120), monitor(5, 120).delayed()]),
    ("ocf:palisade:IPaddr2", &[once("start", 60), once("stop", 60), monitor(2, 60).delayed()]),
    ("ocf:palisade:access", &[once("start", 60), once("stop", 60), monitor(5, 60)]),
    // This monitor only restarts the process that follows the link.
    ("ocf:palisade:link", &[once("start", 60), once("stop", 60), monitor(30, 60)]),
    ("ocf:palisade:mysql", &[once("start", 300), once("stop", 120), monitor(5, 60).delayed()]),
    ("ocf:palisade:pgsql", &[once("start", 300), once("stop", 120), monitor(5, 60).delayed()]),
    ("ocf:palisade:systemd", &[once("start", 120), once("stop", 120), monitor(5, 100).delayed()]),
    ("ocf:heartbeat:Filesystem", &[once("start", 60), once("stop", 60), monitor(20, 40)]),
    ("ocf:heartbeat:IPaddr2", &[once("start", 20), once("stop", 20), monitor(10, 20)]),
    ("ocf:heartbeat:LVM-activate", &[once("start", 90), once("stop", 90), monitor(30, 90)]),
    (
        "ocf:heartbeat:VirtualDomain",
        &[
            once("start", 90),
            once("stop", 90),
            once("migrate_to", 540),
            once("migrate_from", 60),
            monitor(10, 30),
        ],
    ),
    ("ocf:heartbeat:anything", &[once("start", 20), once("stop", 20), monitor(10, 20)]),
    ("ocf:heartbeat:exportfs", &[once("start", 40), once("stop", 120), monitor(30, 60)]),
    ("ocf:heartbeat:iSCSILogicalUnit", &[once("start", 180), once("stop", 180), monitor(30, 60)]),
    ("ocf:heartbeat:iSCSITarget", &[once("start", 180), once("stop", 180), monitor(30, 60)]),
    ("ocf:palisade:iSCSITarget", &[once("start", 180), once("stop", 180), monitor(30, 60)]),
    ("ocf:heartbeat:mysql", &[once("start", 120), once("stop", 120), monitor(20, 30)]),
    ("ocf:heartbeat:nfsserver", &[once("start", 120), once("stop", 120), monitor(30, 60)]),
    ("ocf:heartbeat:nginx", &[once("start", 40), once("stop", 60), monitor(10, 30)]),
    ("ocf:heartbeat:pgsql", &[once("start", 120), once("stop", 120), monitor(10, 30)]),
    ("ocf:heartbeat:podman", &[once("start", 120), once("stop", 90), monitor(10, 60)]),
    ("ocf:pacemaker:controld", &[once("start", 90), once("stop", 100), monitor(10, 20)]),
    // It also unfences a node that has returned from a partition.
    ("stonith:fence_palisade", &[monitor(30, 20)]),
    ("stonith:", &[monitor(60, 20)]),
    ("systemd:", &[once("start", 100), once("stop", 100), monitor(10, 100)]),
];

impl Primitive {
    pub fn new(id: String, agent: impl Into<String>) -> Self {
        Self { id, agent: agent.into(), parameters: Vec::new(), meta: Vec::new() }
    }

    /// With one more parameter.
    pub fn with(mut self, name: &str, value: impl Into<String>) -> Self {
        self.parameters.push((name.to_owned(), value.into()));
        self
    }

    pub fn operations(&self) -> &'static [Operation] {
        if self.parameters.iter().any(|(name, _)| name == WITHOUT_NOTIFICATIONS) {
            return UNNOTIFIED;
        }
        let matches =
            |agent: &str| agent == self.agent || agent.ends_with(':') && self.agent.starts_with(agent);
        OPERATIONS.iter().find(|(agent, _)| matches(agent)).map_or(&[], |(_, operations)| *operations)
    }
}

/// How a release of Pacemaker spells the roles.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RoleNames {
    old: bool,
}

impl RoleNames {
    /// 2.1 brought the names of today. The tools of 3.0 refuse those before them.
    pub fn of(major: u32, minor: u32) -> Self {
        Self { old: (major, minor) < (2, 1) }
    }

    pub fn name(self, role: Role) -> &'static str {
        match (role, self.old) {
            (Role::Promoted, false) => "Promoted",
            (Role::Promoted, true) => "Master",
            (Role::Unpromoted, false) => "Unpromoted",
            (Role::Unpromoted, true) => "Slave",
        }
    }
}
