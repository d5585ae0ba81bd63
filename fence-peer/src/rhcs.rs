//! `rhcs_fence`: has the fence daemon of cman clusters shoot the lost peer (`spec/fence-peer.md` §11).
//!
//! A peer that is a member is expelled from the cluster, and the handler waits until the fence daemon has fenced it. A
//! peer that is not fenced in time is fenced directly. The exit code is 7 only if every peer is known to have been
//! fenced. Clusters with cman run DRBD 8.4; the handler works with 9 as well.

use std::time::Duration;

use anyhow::anyhow;
use palisade_os::Deadline;
use palisade_os::log::syslog::DAEMON;
use tracing::{error, info, warn};

use crate::args::Args;
use crate::call::Call;
use crate::host::Host;
use crate::outcome::Outcome;
use crate::peers::lost_peers;
use crate::volumes::all_up_to_date;

const HELP: &str = "Usage: rhcs_fence [--timeout SECONDS]\n\
    Fence-peer handler for cman clusters: fence the peer named in the environment, if all local volumes\n\
    are UpToDate. Exit codes: 7: every peer was fenced; 1: fencing failed or was not attempted.\n\
    Set DEBUG=1 to log each step, or DEBUG=2 to also log every command.";

/// How long things may take.
#[derive(Debug, Clone, Copy)]
struct Timeouts {
    /// The whole run.
    all: Duration,
    /// One question to a cluster tool.
    tool: Duration,
    /// Until the fence daemon has taken on a member that was killed.
    victim: Duration,
    /// Until it has fenced a victim.
    fenced: Duration,
    /// Between two looks.
    pause: Duration,
}

const TIMEOUTS: Timeouts = Timeouts {
    all: Duration::from_secs(600),
    tool: Duration::from_secs(10),
    victim: Duration::from_secs(30),
    fenced: Duration::from_secs(240),
    pause: Duration::from_millis(250),
};

/// The handler.
pub fn handler(call: &Call) -> Outcome {
    if !call.begins(HELP, &call.name, DAEMON) {
        return Outcome::Done;
    }
    let debug = std::env::var("DEBUG").ok().and_then(|text| text.trim().parse().ok()).unwrap_or(0);
    call.ends(fence(call, &Host::this(), TIMEOUTS, debug))
}

fn fence(call: &Call, host: &Host, limits: Timeouts, debug: u8) -> Outcome {
    let mut words = Args::new(&call.args, &["timeout"]);
    let deadline = Deadline::after(words.seconds("timeout", limits.all));
    words.report();
    let cluster = Cluster { host, limits, deadline, debug };
    match fence_all(call, &cluster) {
        Ok(()) => Outcome::PeerShot,
        Err(error) => {
            error!("{error}");
            Outcome::Undecided
        }
    }
}

fn fence_all(call: &Call, cluster: &Cluster<'_>) -> anyhow::Result<()> {
    let limit = cluster.deadline.step(cluster.limits.tool);
    let status = all_up_to_date(&call.environment, cluster.host, limit)?;
    let peers = lost_peers(&call.environment, Some(&status), cluster.host)?;
    for peer in &peers {
        cluster.fence(peer)?;
        warn!("{peer} was fenced.");
    }
    Ok(())
}

/// A node as the cluster knows it.
#[derive(Debug, PartialEq, Eq)]
struct Node {
    name: String,
    id: u32,
    is_member: bool,
}

/// What the fence daemon is doing.
#[derive(Debug, Default, PartialEq, Eq)]
struct Domain {
    /// Node it is fencing now; 0 is none.
    victim: u32,
    members: Vec<u32>,
}

struct Cluster<'a> {
    host: &'a Host,
    limits: Timeouts,
    deadline: Deadline,
    debug: u8,
}

impl Cluster<'_> {
    fn fence(&self, peer: &str) -> anyhow::Result<()> {
        let node = self.resolve(peer)?;
        if self.by_daemon(&node) {
            return Ok(());
        }
        self.step(&format!("fencing {} directly", node.name));
        self.tool("fence_node", &["-v", &node.name], self.deadline.left()).map(drop)
    }

    /// Whether the fence daemon has shot that node.
    fn by_daemon(&self, node: &Node) -> bool {
        if node.is_member {
            let killed = self.tool("cman_tool", &["kill", "-n", &node.name], self.limits.tool);
            if let Err(error) = killed {
                warn!("{error}");
            }
            if !self.domain().is_some_and(|domain| domain.members.contains(&node.id)) {
                return false;
            }
            let taken_on = |domain: &Domain| domain.victim == node.id;
            if !self.wait("the fence daemon to start fencing", self.limits.victim, taken_on) {
                return false;
            }
        } else if self.domain().is_none_or(|domain| domain.victim != node.id) {
            return false;
        }
        let gone = |domain: &Domain| domain.victim != node.id && !domain.members.contains(&node.id);
        self.wait("the fence daemon to finish fencing", self.limits.fenced, gone)
    }

    fn wait(&self, what: &str, limit: Duration, is_there: impl Fn(&Domain) -> bool) -> bool {
        self.step(&format!("waiting for {what}"));
        let until = Deadline::after(self.deadline.step(limit));
        loop {
            if self.domain().is_some_and(|domain| is_there(&domain)) {
                return true;
            }
            if until.is_over() {
                warn!("timed out after {} s waiting for {what}", limit.as_secs());
                return false;
            }
            until.sleep(self.limits.pause);
        }
    }

    /// By its name, else by the part before the first dot.
    fn resolve(&self, peer: &str) -> anyhow::Result<Node> {
        let short = peer.split('.').next().unwrap_or(peer);
        for name in if short == peer { vec![peer] } else { vec![peer, short] } {
            let args = ["nodes", "-F", "id,type", "-n", name];
            if let Ok(text) = self.tool("cman_tool", &args, self.limits.tool)
                && let Some((id, is_member)) = node_in(&text)
            {
                return Ok(Node { name: name.to_owned(), id, is_member });
            }
        }
        Err(anyhow!("Cannot fence {peer}: node not found in this cluster."))
    }

    fn domain(&self) -> Option<Domain> {
        let listed = self.tool("fence_tool", &["ls"], self.limits.tool);
        listed.inspect_err(|error| warn!("{error}")).ok().map(|text| domain_in(&text))
    }

    /// Standard output of a tool that ended well.
    fn tool(&self, program: &str, args: &[&str], limit: Duration) -> anyhow::Result<String> {
        let output = self.host.run(program, args, self.deadline.step(limit))?;
        if self.debug > 1 {
            info!("{program} {}: exit code {}, {}", args.join(" "), output.code, output.reason());
        }
        if output.success() {
            return Ok(output.stdout);
        }
        let args = args.join(" ");
        Err(anyhow!("'{program} {args}' failed with exit code {}: {}", output.code, output.reason()))
    }

    fn step(&self, text: &str) {
        if self.debug > 0 {
            info!("{text}");
        }
    }
}

/// The line `ID TYPE` of `cman_tool nodes -F id,type -n NAME`; type M is a member.
fn node_in(text: &str) -> Option<(u32, bool)> {
    let mut words = text.split_whitespace();
    let id = words.next()?.parse().ok().filter(|id| *id != 0)?;
    Some((id, words.next()? == "M"))
}

/// `fence_tool ls`: lines such as `victim now    2` and `members       1 2`.
fn domain_in(text: &str) -> Domain {
    let mut domain = Domain::default();
    for line in text.lines() {
        let line = line.trim();
        if let Some(id) = line.strip_prefix("victim now") {
            domain.victim = id.trim().parse().unwrap_or(0);
        } else if let Some(ids) = line.strip_prefix("members") {
            domain.members = ids.split_whitespace().filter_map(|id| id.parse().ok()).collect();
        }
    }
    domain
}

/// Nothing that these tests run on has cman: the tools are stand-ins that print what their manual pages show.
#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{Machine, call};
    use palisade_pacemaker::Environment;

    const NINE: [(&str, &str); 4] = [
        ("DRBD_PEER_NODE_ID", "1"),
        ("DRBD_MY_NODE_ID", "0"),
        ("DRBD_NODE_ID_1", "bob.example.com"),
        ("DRBD_RESOURCE", "r0"),
    ];
    const EIGHT: [(&str, &str); 3] =
        [("DRBD_PEER", "bob.example.com"), ("DRBD_MINOR", "0"), ("DRBD_RESOURCE", "r0")];

    /// A cluster whose `bob` is of this type; `ls` prints the file `domain`, which `next` replaces after two calls.
    fn machine(node_type: &str, on_kill: &str, on_fence: &str) -> Machine {
        let machine = Machine::new();
        machine.program(
            "cman_tool",
            &format!(
                "cd '{}'; case \"$*\" in *' -n bob') ;; *) echo 'no such node' >&2; exit 1;; esac\n\
                 case $1 in nodes) echo '2  {node_type}';; kill) {on_kill};; esac",
                machine.dir.path().display()
            ),
        );
        let advance = "if [ -e seen ]; then rm seen; mv next domain; elif [ -e next ]; then touch seen; fi";
        machine
            .program("fence_tool", &format!("cd '{}'; cat domain; {advance}", machine.dir.path().display()));
        machine.program("fence_node", on_fence);
        domain(&machine, 0, "1 2");
        machine
    }

    fn domain(machine: &Machine, victim: u32, members: &str) {
        let text = format!(
            "fence domain\nmember count  2\nvictim count  0\nvictim now    {victim}\nmaster nodeid 1\n\
             wait state    none\nmembers       {members}\n\n"
        );
        std::fs::write(machine.dir.path().join("domain"), text).unwrap();
    }

    fn shoot(machine: &Machine, vars: &[(&str, &str)]) -> Outcome {
        let short = Duration::from_millis(300);
        let limits =
            Timeouts { victim: short, fenced: short * 5, pause: Duration::from_millis(10), ..TIMEOUTS };
        let environment = Environment::from_vars(vars.iter().copied());
        fence(&call("rhcs_fence", &[], environment), &machine.host, limits, 0)
    }

    fn directly(machine: &Machine) -> bool {
        machine.calls().iter().any(|call| call == "fence_node -v bob")
    }

    /// The reference script always ends with 1 under DRBD 9.
    #[test]
    fn weakness_1_17_rhcs_fence_works_for_8_and_9() {
        for vars in [&EIGHT[..], &NINE[..]] {
            let machine = machine("X", "exit 1", "exit 0");
            assert_eq!(shoot(&machine, vars), Outcome::PeerShot);
            assert!(directly(&machine) && !machine.calls().iter().any(|call| call.contains("kill")));
        }
    }

    #[test]
    fn a_member_is_killed_and_shot_by_the_daemon() {
        let taken_on = "printf 'victim now 2\\nmembers 1 2\\n' > domain; \
             printf 'victim now 0\\nmembers 1\\n' > next";
        let machine = machine("M", taken_on, "exit 1");
        assert_eq!(shoot(&machine, &NINE), Outcome::PeerShot);
        assert!(!directly(&machine), "{:?}", machine.calls());
        assert!(machine.calls().contains(&"cman_tool kill -n bob".to_owned()));
    }

    #[test]
    fn what_the_daemon_does_not_do_in_time_is_done_directly() {
        for on_kill in ["exit 0", "exit 1", "printf 'victim now 2\\nmembers 1 2\\n' > domain"] {
            let machine = machine("M", on_kill, "exit 0");
            assert_eq!(shoot(&machine, &NINE), Outcome::PeerShot, "{on_kill}");
            assert!(directly(&machine), "{on_kill}");
        }
        // A node that left the domain and was no victim has not been shot.
        let left = "printf 'victim now 0\\nmembers 1\\n' > domain";
        for on_kill in [left.to_owned(), format!("(sleep 0.1; {left}) > /dev/null 2>&1 &")] {
            let machine = machine("M", &on_kill, "exit 0");
            assert_eq!(shoot(&machine, &NINE), Outcome::PeerShot);
            assert!(directly(&machine), "{on_kill}");
        }
    }

    #[test]
    fn a_victim_of_the_daemon_is_waited_for() {
        let machine = machine("X", "exit 1", "exit 1");
        domain(&machine, 2, "1");
        std::fs::write(machine.dir.path().join("next"), "victim now 0\nmembers 1\n").unwrap();
        assert_eq!(shoot(&machine, &NINE), Outcome::PeerShot);
        assert!(!directly(&machine));
    }

    #[test]
    fn failures_are_undecided() {
        assert_eq!(shoot(&machine("X", "exit 0", "exit 1"), &NINE), Outcome::Undecided);
        let machine = machine("X", "exit 0", "exit 0");
        let mut unknown = NINE;
        unknown[2] = ("DRBD_NODE_ID_1", "dave");
        let mut old = NINE;
        old[3] = ("DRBD_RESOURCE", "inconsistent");
        for vars in [&unknown[..], &old[..], &[]] {
            assert_eq!(shoot(&machine, vars), Outcome::Undecided);
        }
        assert!(!directly(&machine));
        assert_eq!(shoot(&Machine::new(), &NINE), Outcome::Undecided, "no tools");
    }
}
