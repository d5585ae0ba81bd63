//! What Pacemaker's configuration adds to the problems of a resource: a node in maintenance, or one that a peer has fenced.
//! Also the problems of the cluster itself.

use palisade_api::call;
use palisade_conf::hostnames_equal;
use palisade_node::cib::{self, RESTARTING};
use palisade_node::cluster::{self, corosync};
use palisade_node::fence::sentinel;
use palisade_node::service::in_cluster::FENCE_PREFIX;
use palisade_node::{manager, tool};
use palisade_pacemaker::cib::xml::Element;
use palisade_pacemaker::cib::{Cib, Location};
use palisade_ui::text::listed;
use palisade_volume::config::is_local;

use crate::problem::{AWAITS_FENCING, Level, OFFLINE, Problem, problem};

const MANAGED: &str =
    " Pacemaker manages it, and starts nothing without quorum or until a lost node is fenced.";

/// When two nodes meet, Pacemaker keeps the configuration with more changes, and with it the fence constraint.
const OUTRANK_ABSENT: &str = "cibadmin --modify --xml-text '<cib admin_epoch=\"admin_epoch++\"/>'   \
    # only before a forced promotion: keeps a lost node from bringing back its configuration";

/// Pacemaker's configuration, if there is one and this user may read it.
pub struct Configuration(Option<Cib>);

impl Configuration {
    pub fn load() -> Self {
        Self(super::cib())
    }

    /// Replaces the remedies that would work against Pacemaker, or give up data that is only out of service.
    pub fn explain(&self, resource: &str, problems: &mut [Problem]) {
        let Some(cib) = self
            .0
            .as_ref()
            .filter(|cib| !problems.is_empty() && !cib.promotables_of_drbd(resource).is_empty())
        else {
            return;
        };
        for problem in problems.iter_mut().filter(|problem| problem.short == "down") {
            problem.text += MANAGED;
            problem.text.extend(isolation().map(|why| format!(" {why}")));
            problem.remedy = vec![
                "crm_mon -1f   # shows what Pacemaker waits for, and what has failed".to_owned(),
                format!("palisade service start {resource}   # only for a service: retries after a failure"),
            ];
        }
        if let Some(constraint) = ban(cib, resource, &palisade_os::hostname()) {
            let lacks_peer = |problem: &&mut Problem| {
                problem.short.ends_with(OFFLINE) || problem.forcing_remedy().is_some()
            };
            if let Some(problem) = problems
                .iter_mut()
                .find(lacks_peer)
                .filter(|_| constraint.id().is_some_and(|id| id.starts_with(FENCE_PREFIX)))
            {
                explain_lost_fencer(problem, constraint);
            }
            problems.iter_mut().filter(|problem| problem.short == AWAITS_FENCING).for_each(explain_ban);
        }
        // It comes first, because the problem and its remedies disappear with the force.
        if let Some((at, problem)) =
            problems.iter_mut().find_map(|problem| Some((problem.forcing_remedy()?, problem)))
        {
            problem.remedy.insert(at, OUTRANK_ABSENT.to_owned());
        }
        let standby =
            cib.nodes().filter(|node| matches!(node.attribute("standby"), Some("on" | "true" | "yes" | "1")));
        for entry in standby {
            let Some(node) = entry.attribute("#uname") else { continue };
            let (why, remedy) = match entry.attribute(RESTARTING) {
                Some(_) => {
                    (" for an upgrade; if that was interrupted, repeat it", "palisade upgrade".to_owned())
                }
                None => ("", format!("palisade node maintenance {node} off")),
            };
            let is_here = hostnames_equal(node, &palisade_os::hostname());
            for problem in problems.iter_mut() {
                let is_stopped_here = is_here && problem.short == "down";
                if is_stopped_here || problem.remedy.iter().any(|line| line.starts_with(&format!("{node}# ")))
                {
                    problem.text =
                        problem.text.replace(MANAGED, "") + &format!(" {node} is in maintenance{why}.");
                    problem.remedy = vec![remedy.clone()];
                }
                if is_stopped_here {
                    (problem.level, problem.short) = (Level::Weak, "in maintenance".to_owned());
                }
            }
        }
    }
}

/// [`Problem::about`] of [`silence`].
pub const SUBJECT: &str = "Pacemaker";

/// Why a node of a cluster has no status from Pacemaker.
pub fn silence() -> Problem {
    stopped().unwrap_or_else(|| {
        let busy = "Pacemaker does not answer; on a busy node, try 'palisade status --timeout 60'.";
        problem(
            Level::Weak,
            SUBJECT,
            "Pacemaker not responding",
            isolation().unwrap_or_else(|| busy.to_owned()),
            Vec::new(),
        )
    })
}

/// Call it only on a node of a cluster.
pub fn stopped() -> Option<Problem> {
    let text = "Pacemaker is stopped; run 'systemctl start pacemaker' there.";
    (tool::has_systemd() && !tool::unit_is("is-active", "pacemaker"))
        .then(|| problem(Level::Weak, SUBJECT, "Pacemaker is stopped", text.to_owned(), Vec::new()))
}

/// A cluster that `palisade cluster create` has not finished. Pacemaker starts nothing in it.
pub fn unfinished_cluster(cib: &Cib) -> Option<Problem> {
    let awaits_fencing =
        cib.switch("stonith-enabled") && !cib::has_watchdog(cib) && cib::primitives(cib).next().is_none();
    (awaits_fencing || cluster::is_first_start(cib)).then(|| {
        let nodes = Vec::from_iter(corosync::Conf::member_names()).join(" ");
        let text = last_addition().map_or_else(
            || format!("The cluster is not set up completely; run 'palisade cluster create {nodes}', with the same options as before."),
            |command| format!("This node has not joined the cluster completely; on a member, repeat 'palisade {command}' with its options."),
        );
        problem(Level::Weak, SUBJECT, "cluster is unfinished", text, Vec::new())
    })
}

/// The last command that has added this node to the cluster since that was created.
fn last_addition() -> Option<String> {
    let history = manager::peek(&call::history()).ok()?;
    let adds_it = |command: &String| {
        let verbs = ["node add ", "node replace "];
        verbs.iter().any(|verb| command.starts_with(verb)) && command.rsplit(' ').next().is_some_and(is_local)
    };
    // Release 0.3.0 may have recorded a `cluster add`.
    let latest_first =
        history.into_iter().rev().map(|one| one.command.replacen("cluster add ", "node add ", 1));
    latest_first.take_while(|command| command != "cluster create").find(adds_it)
}

/// This node, if an upgrade has put it in maintenance.
pub fn unfinished_upgrade(cib: &Cib) -> Option<Problem> {
    let mut own = cib.nodes().filter(|node| node.attribute("#uname").is_some_and(is_local));
    own.any(|node| node.attribute(RESTARTING).is_some()).then(|| {
        let text = "In maintenance for an upgrade; if 'palisade job list' does not show one, run 'palisade upgrade'.";
        problem(Level::Weak, SUBJECT, "upgrade is unfinished", text.to_owned(), Vec::new())
    })
}

/// Whom Corosync cannot reach, if that leaves this node without a majority.
pub fn isolation() -> Option<String> {
    let conf = corosync::Conf::installed().ok()?;
    let absent = conf.absent_nodes();
    (!absent.is_empty() && absent.len() * 2 >= conf.node_names().len()).then(|| {
        format!(
            "Corosync cannot reach {}. If it runs there, check that UDP port 5405, and the next one for each \
             further link, is open both ways. If those servers are lost for good, see nodes-reference.md.",
            listed(&absent)
        )
    })
}

pub fn missing_sentinel() -> Option<Problem> {
    let text = "palisade-sentinel.service is not running, so this node would keep its services after a fence; start it, after unmasking it if necessary.";
    sentinel::is_missing()
        .then(|| problem(Level::Weak, SUBJECT, "sentinel is stopped", text.to_owned(), Vec::new()))
}

/// A daemon of the cluster that a signal or a debugger has stopped.
pub fn suspended_daemon() -> Option<Problem> {
    let found = tool::run("pgrep", &["--list-name", "--runstates=T,t", "^(corosync$|pacemaker[d-])"]).ok()?;
    let (pid, name) = found.lines().next()?.split_once(' ')?;
    let text = format!("{name} is suspended, which can delay a failover; run 'kill -CONT {pid}' there.");
    Some(problem(Level::Weak, SUBJECT, "daemon is suspended", text, Vec::new()))
}

/// The constraint of a fence handler that keeps the resource from being promoted on a node.
fn ban<'c>(cib: &'c Cib, resource: &str, node: &str) -> Option<&'c Element> {
    let (promotables, node) = (cib.promotables_of_drbd(resource), cib.node(node)?);
    let mut constraints = cib.configuration("constraints").into_iter().flat_map(|section| &section.children);
    constraints.find(|constraint| {
        Location::read(constraint).is_some_and(|location| {
            promotables.iter().any(|promotable| promotable.id == location.resource) && location.bans(&node)
        })
    })
}

/// Only a resync removes the constraint, so it outlasts a forced promotion. Without it, the service could fail over to the
/// abandoned data, so it is turned against the peer.
fn explain_lost_fencer(problem: &mut Problem, constraint: &Element) {
    problem.text += " Pacemaker does not promote this node, because a peer has fenced it.";
    let expressions = constraint.children.iter().flat_map(|rule| &rule.children);
    for id in expressions.filter(|one| one.get("attribute") == Some("#uname")).filter_map(Element::id) {
        problem.remedy.push(format!(
            "cibadmin --modify --xml-text '<expression id=\"{id}\" value=\"{}\"/>'   # only after a forced promotion here",
            palisade_os::hostname()
        ));
    }
}

/// The peer's handler was faster, so the peer has continued to write. That stays true when it is powered off.
fn explain_ban(problem: &mut Problem) {
    "I/O is suspended because the peer has fenced this node and may have newer data. Do not resume I/O, even if the \
     peer is down: that would cause a split brain. Pacemaker will demote or reboot this node."
        .clone_into(&mut problem.text);
    problem.remedy = vec!["crm_mon -1f   # shows what Pacemaker waits for".to_owned()];
}

#[cfg(test)]
mod tests {
    use super::*;

    /// r0 may be promoted on another node only.
    fn banned_here() -> Configuration {
        let cib = format!(
            r##"<cib epoch="1" num_updates="0" admin_epoch="0"><configuration>
              <nodes><node id="1" uname="{}"/><node id="2" uname="the-peer"/></nodes>
              <resources>
                <clone id="ms_r0"><meta_attributes id="m"><nvpair id="p" name="promotable" value="true"/></meta_attributes>
                  <primitive id="p_r0" class="ocf" provider="palisade" type="drbd">
                    <instance_attributes id="i"><nvpair id="r" name="drbd_resource" value="r0"/></instance_attributes>
                  </primitive>
                </clone>
              </resources>
              <constraints>
                <rsc_location rsc="ms_r0" id="drbd-fence-by-handler-r0-ms_r0">
                  <rule role="Promoted" score="-INFINITY" id="rule">
                    <expression attribute="#uname" operation="ne" value="the-peer" id="expression"/>
                  </rule>
                </rsc_location>
              </constraints>
            </configuration><status/></cib>"##,
            palisade_os::hostname()
        );
        Configuration(Some(Cib::parse(&cib).unwrap()))
    }

    #[test]
    fn a_force_is_preceded_by_a_new_admin_epoch() {
        let force = vec!["palisade drbdadm primary --force r0".to_owned()];
        let mut problems = [crate::problem::problem(Level::Bad, "r0", "outdated", String::new(), force)];
        banned_here().explain("r0", &mut problems);
        assert_eq!(problems[0].remedy[0], OUTRANK_ABSENT);
    }

    #[test]
    fn a_node_that_its_peer_has_fenced_is_not_told_to_resume_io() {
        let configuration = banned_here();
        let remedy = |resource, short: &str| {
            let mut problems = [Problem {
                level: Level::Bad,
                about: String::new(),
                short: short.to_owned(),
                text: String::new(),
                since: None,
                remedy: vec!["resume-io".to_owned()],
            }];
            configuration.explain(resource, &mut problems);
            problems[0].remedy.concat()
        };
        assert!(!remedy("r0", AWAITS_FENCING).contains("resume-io"));
        assert_eq!(remedy("r1", AWAITS_FENCING), "resume-io");
        assert!(remedy("r0", OFFLINE).contains(r#"<expression id="expression""#));
        assert!(ban(configuration.0.as_ref().unwrap(), "r0", "the-peer").is_none());
    }
}
