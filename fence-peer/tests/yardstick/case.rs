//! One case: a cluster, a resource, a call, and the expected outcome.

use std::time::Duration;

/// A DRBD peer as the engine shows it.
#[derive(Clone)]
pub struct Peer {
    pub id: u8,
    pub name: &'static str,
    pub connection: &'static str,
    pub disk: &'static str,
    /// Configured without a disk.
    pub client: bool,
}

/// What `cibadmin` does besides its work.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Cibadmin {
    Real,
    /// Every call but a local query says that the time is over, as without a designated controller.
    DcLost,
    /// Does not end.
    Hangs,
    /// Prints something that is no XML.
    Garbage,
    /// Prints half a CIB.
    Cut,
    /// Prints nothing and succeeds.
    Silent,
    /// Fails at once, as without a cluster.
    NoCluster,
    /// At the first write the CIB has changed.
    Conflict,
    /// Writes are refused for another reason.
    RefusesWrites,
}

/// The expected constraints.
#[derive(Clone)]
pub enum After {
    /// The `<constraints>` section is as before.
    Same,
    /// No constraint of a handler is left.
    None,
    /// Exactly this constraint, next to what was there before.
    Is(String),
}

/// See the module.
#[derive(Clone)]
pub struct Case {
    pub name: String,
    pub program: &'static str,
    pub args: Vec<String>,
    pub env: Vec<(String, String)>,
    pub cib: String,
    /// Node names whose controller answers.
    pub answering: Vec<&'static str>,
    pub crmadmin_hangs: bool,
    /// What `crm_node --quorum` prints; `None`: it hangs.
    pub quorum: Option<&'static str>,
    /// What `crm_node --name` prints.
    pub own_name: Option<&'static str>,
    pub cibadmin: Cibadmin,
    pub role: &'static str,
    pub disks: Vec<&'static str>,
    pub peers: Vec<Peer>,
    /// The engine's tool hangs.
    pub engine_hangs: bool,
    pub host: &'static str,
    /// Contents of `/proc/drbd`, for 8.4.
    pub proc_drbd: Option<String>,
    pub code: i32,
    pub after: After,
    pub at_least: Duration,
    /// How often the handler may read the CIB. It does so every second while it waits for a peer, and at most twice a
    /// second while the cluster refuses. So this limits its waits, and a busy machine can only lower the count.
    pub reads_max: usize,
}

/// Name, permanent attributes, attributes of the node_state (`None`: no state).
pub type ClusterNode = (String, Vec<(&'static str, &'static str)>, Option<String>);

/// Nodes of the cluster with what the status says of them.
pub struct Cluster {
    pub feature_set: &'static str,
    pub schema: &'static str,
    pub quorum: &'static str,
    pub properties: Vec<(&'static str, &'static str)>,
    pub nodes: Vec<ClusterNode>,
    pub resources: String,
    pub constraints: String,
    /// Further `node_state` elements.
    pub status: String,
}

pub const ONLINE: &str = r#"in_ccm="true" crmd="online" join="member" expected="member""#;
pub const CLEAN_DOWN: &str = r#"in_ccm="false" crmd="offline" join="down" expected="down""#;
pub const WILL_BE_FENCED: &str = r#"in_ccm="false" crmd="offline" join="down" expected="member""#;
pub const PENDING: &str = r#"in_ccm="true" crmd="offline" join="pending" expected="member""#;
pub const BANNED: &str = r#"in_ccm="true" crmd="online" join="banned" expected="member""#;

/// A promotable clone with a primitive for `resource`.
pub fn clone(id: &str, resource: &str) -> String {
    format!(
        r#"<clone id="{id}"><meta_attributes id="{id}-m"><nvpair id="{id}-m-p" name="promotable" value="true"/></meta_attributes>{}</clone>"#,
        primitive(&format!("p_{id}"), resource)
    )
}

pub fn primitive(id: &str, resource: &str) -> String {
    format!(
        r#"<primitive id="{id}" class="ocf" provider="linbit" type="drbd"><instance_attributes id="{id}-ia"><nvpair id="{id}-ia-r" name="drbd_resource" value="{resource}"/></instance_attributes></primitive>"#
    )
}

/// The constraint of `spec/fence-peer.md` §7: expressions are node id and name.
pub fn constraint(res: &str, target: &str, role: &str, admitted: &[(u8, &str)]) -> String {
    let expression = |(id, name): &(u8, &str)| {
        format!(
            r##"<expression attribute="#uname" operation="ne" value="{name}" id="drbd-fence-by-handler-{res}-expr-{id}-{target}"/>"##
        )
    };
    let expressions: String = admitted.iter().map(expression).collect();
    format!(
        r#"<rsc_location rsc="{target}" id="drbd-fence-by-handler-{res}-{target}"><rule role="{role}" score="-INFINITY" id="drbd-fence-by-handler-{res}-rule-{target}">{expressions}</rule></rsc_location>"#
    )
}

/// The same for `r0` and `ms_drbd_r0`.
pub fn r0(role: &str, admitted: &[(u8, &str)]) -> String {
    constraint("r0", "ms_drbd_r0", role, admitted)
}

impl Cluster {
    /// Three nodes, all online, Pacemaker 2.1.5.
    pub fn new() -> Self {
        Self {
            feature_set: "3.16.1",
            schema: "pacemaker-3.9",
            quorum: "1",
            properties: Vec::new(),
            nodes: ["alice", "bob", "charlie"]
                .map(|n| (n.to_owned(), vec![], Some(ONLINE.to_owned())))
                .into(),
            resources: clone("ms_drbd_r0", "r0"),
            constraints: String::new(),
            status: String::new(),
        }
    }

    pub fn two_nodes() -> Self {
        let mut cluster = Self::new();
        cluster.nodes.pop();
        cluster
    }

    pub fn state(mut self, node: &str, state: &str) -> Self {
        for (_, _, have) in self.nodes.iter_mut().filter(|(name, ..)| name == node) {
            *have = (!state.is_empty()).then(|| state.to_owned());
        }
        self
    }

    /// Turns a node into a Pacemaker Remote node, which has no entry in `<nodes>`.
    pub fn remote(mut self, node: &str, state: &str) -> Self {
        self.nodes.retain(|(name, ..)| name != node);
        self.status += &format!(r#"<node_state remote_node="true" id="{node}" uname="{node}" {state}/>"#);
        self
    }

    /// Adds a cluster node that runs the connection resource of `remote`.
    pub fn connection_host(mut self, host: &str, remote: &str) -> Self {
        self.status += &format!(
            r#"<node_state id="9" uname="{host}" {ONLINE}><lrm id="9"><lrm_resources><lrm_resource id="{remote}" class="ocf" provider="pacemaker" type="remote"><lrm_rsc_op id="{remote}_last_0" operation="start" rc-code="0"/></lrm_resource></lrm_resources></lrm></node_state>"#
        );
        self
    }

    pub fn property(mut self, name: &'static str, value: &'static str) -> Self {
        self.properties.push((name, value));
        self
    }

    pub fn constraints(mut self, text: &str) -> Self {
        text.clone_into(&mut self.constraints);
        self
    }

    pub fn resources(mut self, text: &str) -> Self {
        text.clone_into(&mut self.resources);
        self
    }

    pub fn release(mut self, feature_set: &'static str, schema: &'static str) -> Self {
        (self.feature_set, self.schema) = (feature_set, schema);
        self
    }

    pub fn renamed(mut self, from: &str, to: &str) -> Self {
        for (name, ..) in self.nodes.iter_mut().filter(|(name, ..)| name == from) {
            to.clone_into(name);
        }
        self
    }

    pub fn attribute(mut self, node: &str, name: &'static str, value: &'static str) -> Self {
        for (_, attributes, _) in self.nodes.iter_mut().filter(|(have, ..)| have == node) {
            attributes.push((name, value));
        }
        self
    }

    pub fn xml(&self) -> String {
        let properties: String = self
            .properties
            .iter()
            .map(|(name, value)| format!(r#"<nvpair id="o-{name}" name="{name}" value="{value}"/>"#))
            .collect();
        let nodes: String = (1..)
            .zip(&self.nodes)
            .map(|(id, (name, attributes, _))| {
                let pairs: String = attributes
                    .iter()
                    .map(|(n, v)| format!(r#"<nvpair id="n{id}-{n}" name="{n}" value="{v}"/>"#))
                    .collect();
                format!(r#"<node id="{id}" uname="{name}"><instance_attributes id="n{id}">{pairs}</instance_attributes></node>"#)
            })
            .collect();
        let states: String = (1..)
            .zip(&self.nodes)
            .filter_map(|(id, (name, _, state))| {
                let state = state.as_ref()?;
                Some(format!(r#"<node_state id="{id}" uname="{name}" {state}/>"#))
            })
            .collect();
        let Self { feature_set, schema, quorum, resources, constraints, status, .. } = self;
        format!(
            r#"<cib crm_feature_set="{feature_set}" validate-with="{schema}" epoch="12" num_updates="7" admin_epoch="0" have-quorum="{quorum}" dc-uuid="1">
  <configuration>
    <crm_config><cluster_property_set id="cib-bootstrap-options">{properties}</cluster_property_set></crm_config>
    <nodes>{nodes}</nodes>
    <resources>{resources}</resources>
    <constraints>{constraints}</constraints>
  </configuration>
  <status>{states}{status}</status>
</cib>
"#
        )
    }
}

impl Case {
    /// DRBD 9 on alice (node id 0) has lost bob (1); charlie (2) is connected and UpToDate.
    pub fn fence(name: &str, cluster: &Cluster) -> Self {
        let env = [
            ("DRBD_RESOURCE", "r0"),
            ("DRBD_CONF", "/etc/drbd.conf"),
            ("DRBD_MY_NODE_ID", "0"),
            ("DRBD_NODE_ID_0", "alice"),
            ("DRBD_NODE_ID_1", "bob"),
            ("DRBD_NODE_ID_2", "charlie"),
            ("DRBD_MINOR", "0"),
            ("DRBD_VOLUME", "0"),
            ("DRBD_LL_DISK", "/dev/sda1"),
            ("DRBD_PEER_NODE_ID", "1"),
            ("DRBD_CSTATE", "NetworkFailure"),
            ("UP_TO_DATE_NODES", "0x00000005"),
        ];
        let lost = Peer { id: 1, name: "bob", connection: "Connecting", disk: "DUnknown", client: false };
        let there = Peer { id: 2, name: "charlie", connection: "Connected", disk: "UpToDate", client: false };
        Self {
            name: name.to_owned(),
            program: "crm-fence-peer.9.sh",
            args: ["--timeout", "2", "--dc-timeout", "5"].map(str::to_owned).into(),
            env: env.map(|(n, v)| (n.to_owned(), v.to_owned())).into(),
            cib: cluster.xml(),
            answering: vec!["alice", "bob", "charlie"],
            crmadmin_hangs: false,
            quorum: Some("1"),
            own_name: Some("alice"),
            cibadmin: Cibadmin::Real,
            role: "Primary",
            disks: vec!["UpToDate"],
            peers: vec![lost, there],
            engine_hangs: false,
            host: "alice",
            proc_drbd: None,
            code: 4,
            after: After::Is(r0("Master", &[(0, "alice"), (2, "charlie")])),
            at_least: Duration::ZERO,
            reads_max: 24,
        }
    }

    /// DRBD 9 on alice after a resync: all nodes are connected and UpToDate.
    pub fn unfence(name: &str, cluster: &Cluster) -> Self {
        let mut case =
            Self::fence(name, cluster).set("UP_TO_DATE_NODES", "0x00000007").set("DRBD_CSTATE", "Connected");
        case.program = "crm-unfence-peer.9.sh";
        (case.code, case.after) = (0, After::None);
        case.peer(1, "Connected", "UpToDate")
    }

    /// DRBD 8.4 on alice has lost bob.
    pub fn fence_eight(name: &str, cluster: &Cluster) -> Self {
        let env = [
            ("DRBD_RESOURCE", "r0"),
            ("DRBD_CONF", "/etc/drbd.conf"),
            ("DRBD_MINOR", "0"),
            ("DRBD_PEER", "bob"),
            ("DRBD_PEERS", "bob"),
            ("DRBD_PEER_AF", "ipv4"),
            ("DRBD_PEER_ADDRESS", "10.0.0.2"),
        ];
        let mut case = Self::fence(name, cluster);
        case.program = "crm-fence-peer.sh";
        case.env = env.map(|(n, v)| (n.to_owned(), v.to_owned())).into();
        case.after = After::Is(eight("alice"));
        case.proc("WFConnection ro:Primary/Unknown ds:UpToDate/DUnknown")
    }

    /// DRBD 8.4 after a resync.
    pub fn unfence_eight(name: &str, cluster: &Cluster) -> Self {
        let mut case = Self::fence_eight(name, cluster);
        case.program = "crm-unfence-peer.sh";
        (case.code, case.after) = (0, After::None);
        case.proc("Connected ro:Primary/Secondary ds:UpToDate/UpToDate")
    }

    /// The line of minor 0 in `/proc/drbd`.
    pub fn proc(mut self, line: &str) -> Self {
        self.proc_drbd = Some(format!(
            "version: 8.4.11 (api:1/proto:86-101)\nsrcversion: F73C670A7EC572DB9CF3E5B \n 0: cs:{line} C r-----\n    ns:116 nr:0 dw:172 dr:16 al:9 bm:0 lo:0 pe:1 ua:0 ap:1 ep:1 wo:f oos:0\n"
        ));
        self
    }

    pub fn set(mut self, name: &str, value: &str) -> Self {
        self = self.unset(name);
        self.env.push((name.to_owned(), value.to_owned()));
        self
    }

    pub fn unset(mut self, name: &str) -> Self {
        self.env.retain(|(have, _)| have != name);
        self
    }

    pub fn args(mut self, args: &[&str]) -> Self {
        self.args.extend(args.iter().map(|arg| (*arg).to_owned()));
        self
    }

    pub fn only_args(mut self, args: &[&str]) -> Self {
        self.args = args.iter().map(|arg| (*arg).to_owned()).collect();
        self
    }

    pub fn program(mut self, program: &'static str) -> Self {
        self.program = program;
        self
    }

    pub fn answering(mut self, nodes: &[&'static str]) -> Self {
        self.answering = nodes.to_vec();
        self
    }

    pub fn disk(mut self, disk: &'static str) -> Self {
        self.disks = vec![disk];
        self
    }

    pub fn role(mut self, role: &'static str) -> Self {
        self.role = role;
        self
    }

    pub fn peer(mut self, id: u8, connection: &'static str, disk: &'static str) -> Self {
        for peer in self.peers.iter_mut().filter(|peer| peer.id == id) {
            (peer.connection, peer.disk) = (connection, disk);
        }
        self
    }

    /// The peer is configured without a disk.
    pub fn client(mut self, id: u8, connection: &'static str) -> Self {
        for peer in self.peers.iter_mut().filter(|peer| peer.id == id) {
            peer.client = true;
        }
        self.peer(id, connection, if connection == "Connected" { "Diskless" } else { "DUnknown" })
    }

    pub fn cibadmin(mut self, cibadmin: Cibadmin) -> Self {
        self.cibadmin = cibadmin;
        self
    }

    pub fn gives(mut self, code: i32, after: After) -> Self {
        (self.code, self.after) = (code, after);
        self
    }

    /// The handler waits for nothing, although it has time.
    pub fn at_once(self) -> Self {
        self.args(&["--timeout", "3600"]).reads_at_most(9)
    }

    /// The handler waits for that long, and not much longer.
    pub fn waits(mut self, at_least_ms: u64) -> Self {
        self.at_least = Duration::from_millis(at_least_ms);
        self.reads_at_most(9)
    }

    pub fn reads_at_most(mut self, count: usize) -> Self {
        self.reads_max = count;
        self
    }
}

/// 8.4's constraint has no node id.
pub fn eight(name: &str) -> String {
    r0("Master", &[(0, name)]).replace("-expr-0-", "-expr-")
}
