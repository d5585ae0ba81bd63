//! `stonith_admin-fence-peer.sh`: has the cluster shoot the lost peer (`spec/fence-peer.md` §9).
//!
//! A peer is shot only if this node's data is UpToDate. The exit code is 7 only if every peer is confirmed dead.

use std::time::Duration;

use anyhow::bail;
use palisade_os::Deadline;
use palisade_os::log::syslog::LOCAL5;
use tracing::{error, info};

use crate::args::Args;
use crate::call::Call;
use crate::host::Host;
use crate::outcome::Outcome;
use crate::peers::lost_peers;
use crate::volumes::all_up_to_date;

const TOOL: &str = "stonith_admin";

/// Bound of the whole run. The tool itself gives up after 120 s per peer.
const TIMEOUT: Duration = Duration::from_secs(300);

/// Timeout of the local status query.
const STATUS_TIMEOUT: Duration = Duration::from_secs(10);

const HELP: &str = "Usage: stonith_admin-fence-peer.sh [--timeout SECONDS]\n\
    Fence-peer handler: ask Pacemaker to fence the peer named in the environment, if all local volumes\n\
    are UpToDate. Exit codes: 7: every peer was fenced; 1: fencing failed or was not attempted.";

/// The handler.
pub fn handler(call: &Call) -> Outcome {
    if !call.begins(HELP, &call.name, LOCAL5) {
        return Outcome::Done;
    }
    call.ends(fence(call, &Host::this()))
}

fn fence(call: &Call, host: &Host) -> Outcome {
    let mut words = Args::new(&call.args, &["timeout"]);
    let deadline = Deadline::after(words.seconds("timeout", TIMEOUT));
    words.report();
    info!("{}", call.environment.to_log());
    match fence_all(call, host, deadline) {
        Ok(()) => Outcome::PeerShot,
        Err(error) => {
            error!("{error}");
            Outcome::Undecided
        }
    }
}

fn fence_all(call: &Call, host: &Host, deadline: Deadline) -> anyhow::Result<()> {
    let status = all_up_to_date(&call.environment, host, deadline.step(STATUS_TIMEOUT))?;
    let peers = lost_peers(&call.environment, Some(&status), host)?;
    for peer in &peers {
        let args = ["--tolerance", "5s", "--tag", "drbd", "--fence", peer];
        match host.run(TOOL, &args, deadline.left()) {
            Ok(output) if output.success() => info!("{peer} was fenced."),
            Ok(output) => bail!("Fencing {peer} failed with exit code {}: {}", output.code, output.reason()),
            Err(error) => bail!("Fencing {peer} failed: {error}"),
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{Machine, call};
    use palisade_pacemaker::Environment;

    const EIGHT: [(&str, &str); 4] =
        [("DRBD_PEER", "bob"), ("DRBD_PEERS", "bob"), ("DRBD_MINOR", "0"), ("DRBD_RESOURCE", "r0")];
    const NINE: [(&str, &str); 7] = [
        ("DRBD_PEER_NODE_ID", "1"),
        ("DRBD_MY_NODE_ID", "0"),
        ("DRBD_NODE_ID_0", "alice"),
        ("DRBD_NODE_ID_1", "bob"),
        ("UP_TO_DATE_NODES", "0x00000001"),
        ("DRBD_MINOR", "0"),
        ("DRBD_RESOURCE", "r0"),
    ];

    fn shoot(machine: &Machine, vars: &[(&str, &str)], args: &[&str]) -> Outcome {
        let environment = Environment::from_vars(vars.iter().copied());
        fence(&call("stonith_admin-fence-peer.sh", args, environment), &machine.host)
    }

    /// The reference script always ends with 1 under DRBD 9.
    #[test]
    fn weakness_1_17_stonith_admin_works_for_8_and_9() {
        for vars in [&EIGHT[..], &NINE[..]] {
            let machine = Machine::new();
            machine.program(TOOL, "exit 0");
            assert_eq!(shoot(&machine, vars, &[]), Outcome::PeerShot);
            assert_eq!(machine.calls(), ["stonith_admin --tolerance 5s --tag drbd --fence bob"]);
        }
    }

    #[test]
    fn every_peer_must_be_shot_and_the_first_failure_ends_it() {
        let machine = Machine::new();
        machine.program(TOOL, "case $6 in bob) exit 0;; *) echo no device >&2; exit 1;; esac");
        let mut vars = EIGHT;
        vars[1] = ("DRBD_PEERS", "bob charlie dave");
        assert_eq!(shoot(&machine, &vars, &[]), Outcome::Undecided);
        assert_eq!(machine.calls().len(), 2, "dave is not tried");
    }

    #[test]
    fn nobody_is_shot_without_good_data_or_an_exact_peer() {
        let machine = Machine::new();
        machine.program(TOOL, "exit 0");
        let mut old = NINE;
        old[6] = ("DRBD_RESOURCE", "inconsistent");
        let mut unknown = NINE;
        unknown[0] = ("DRBD_PEER_NODE_ID", "5");
        let mut minor = EIGHT;
        minor[2] = ("DRBD_MINOR", "0 12");
        for vars in [&old[..], &unknown[..], &minor[..], &EIGHT[..2], &EIGHT[1..2], &[]] {
            assert_eq!(shoot(&machine, vars, &[]), Outcome::Undecided, "{vars:?}");
        }
        assert!(machine.calls().is_empty());
    }

    #[test]
    fn a_tool_that_hangs_or_is_missing_is_undecided() {
        let machine = Machine::new();
        assert_eq!(shoot(&machine, &NINE, &[]), Outcome::Undecided);
        // Within the default timeout, it would report success.
        machine.program(TOOL, "exec sleep 60");
        assert_eq!(shoot(&machine, &NINE, &["--timeout", "1"]), Outcome::Undecided);
        let hanging = call("stonith_admin-fence-peer.sh", &[], Environment::from_vars(NINE.iter().copied()));
        let error = fence_all(&hanging, &machine.host, Deadline::after(Duration::ZERO)).unwrap_err();
        assert!(error.to_string().contains("timed out after 0 ms"), "{error}");
    }
}
