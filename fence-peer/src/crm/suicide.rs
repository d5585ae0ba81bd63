//! `--suicide-on-failure-if-primary`: a Primary that could not fence ends itself, because another node may have become
//! Primary (`spec/fence-peer.md` §3.6).
//!
//! It is reached after every failure, also early ones such as lost quorum. The journal is flushed first, and where
//! `reboot` does nothing the kernel is asked directly.

use std::io::Write;
use std::path::PathBuf;
use std::time::Duration;

use palisade_os::{Deadline, child};
use palisade_pacemaker::cib::tool::Copy;

use super::Context;

/// Time to cancel it: if the cluster shoots this node as well, and if it does not.
const COUNTDOWN_STONITH: Duration = Duration::from_secs(300);
const COUNTDOWN: Duration = Duration::from_secs(20);

/// Between two lines of the log.
const TICK: Duration = Duration::from_secs(2);

/// After so many ticks the handler looks whether the reason still holds.
const TICKS_PER_LOOK: u32 = 5;

/// Timeout of each step.
const STEP_TIMEOUT: Duration = Duration::from_secs(5);

/// How long to wait for a requested reboot.
const REBOOT_TIMEOUT: Duration = Duration::from_secs(600);

/// For tests: a file that gets a line for each step in place of the step, and no countdown.
const DISARMED: &str = "PALISADE_SUICIDE_DISARMED";

/// Ends this node if it is Primary. Returns if it is not, or if it is not Primary any longer when the time is over.
pub(super) fn if_primary(context: &Context<'_>) {
    let primary = || match context.disks() {
        Ok(disks) => disks.is_some_and(|disks| disks.primary),
        Err(error) => {
            // This node may be a healthy Secondary.
            tracing::error!("{} Skipping self-fencing.", palisade_os::error::sentence(&error));
            false
        }
    };
    if !primary() {
        tracing::info!("This node is not Primary; not self-fencing.");
        return;
    }
    let disarmed = std::env::var_os(DISARMED).filter(|path| !path.is_empty()).map(PathBuf::from);
    let actions = Actions { disarmed };
    let stonith =
        context.tool.query(Copy::Local, STEP_TIMEOUT).map_or(true, |cib| cib.switch("fencing-enabled"));
    if stonith {
        actions.terminate(context);
    }
    let text =
        format!("DRBD resource {}: fencing failed; this Primary is about to reboot.", context.resource);
    actions.run("wall", &[&text]);
    if actions.disarmed.is_none()
        && !counted_down(if stonith { COUNTDOWN_STONITH } else { COUNTDOWN }, primary)
    {
        tracing::warn!("This node is no longer Primary; self-fencing cancelled.");
        return;
    }
    actions.run("sync", &[]);
    // Each call does one thing alone: first what is in memory goes to the disk's journal, then that is written out.
    actions.run("journalctl", &["--flush"]);
    actions.run("journalctl", &["--sync"]);
    actions.run("reboot", &["-f"]);
    actions.sysrq();
}

fn counted_down(countdown: Duration, still: impl Fn() -> bool) -> bool {
    let deadline = Deadline::after(countdown);
    let pid = std::process::id();
    for tick in 1.. {
        let left = deadline.left();
        if left.is_zero() {
            break;
        }
        tracing::warn!("Rebooting this node in {} s; to cancel: kill {pid}", left.as_secs());
        deadline.sleep(TICK);
        if tick % TICKS_PER_LOOK == 0 && !still() {
            return false;
        }
    }
    true
}

struct Actions {
    disarmed: Option<PathBuf>,
}

impl Actions {
    /// Whether the step is only noted.
    fn noted(&self, step: &str) -> bool {
        let Some(path) = &self.disarmed else { return false };
        tracing::warn!("Self-fencing is disarmed; skipping: {step}");
        let file = std::fs::OpenOptions::new().create(true).append(true).open(path);
        // A test that names an impossible file sees that nothing was noted.
        let _ = file.and_then(|mut file| writeln!(file, "{step}"));
        true
    }

    fn terminate(&self, context: &Context<'_>) {
        let nodes = context.environment.nodes();
        let own = context.environment.my_node_id().ok().flatten().and_then(|id| nodes.get(&id));
        let name = own.map_or(context.host.as_str(), String::as_str);
        if self.noted(&format!("terminate {name}")) {
            return;
        }
        let name = context.tool.own_name(STEP_TIMEOUT).unwrap_or_else(|_| name.to_owned());
        if let Err(error) = context.tool.terminate(&name, STEP_TIMEOUT) {
            tracing::error!("{error}");
        }
    }

    fn run(&self, program: &str, args: &[&str]) {
        let step = format!("{program} {}", args.join(" "));
        if self.noted(step.trim_end()) {
            return;
        }
        if let Err(error) = child::Command::new(program, args).run(STEP_TIMEOUT) {
            tracing::error!("{error}");
        }
    }

    /// Resets the node by sysrq, if `reboot` returned or had no effect.
    fn sysrq(&self) {
        if self.noted("sysrq b") {
            return;
        }
        let deadline = Deadline::after(REBOOT_TIMEOUT);
        // A reboot that was accepted needs a moment.
        deadline.sleep(STEP_TIMEOUT);
        while !deadline.is_over() {
            tracing::error!("The node is still running; resetting it via /proc/sysrq-trigger.");
            // Enabling may be refused. Then the trigger fails too, which is logged.
            let _ = std::fs::write("/proc/sys/kernel/sysrq", "1");
            if let Err(error) = std::fs::write("/proc/sysrq-trigger", "b") {
                tracing::error!("Cannot write to /proc/sysrq-trigger: {error}");
            }
            deadline.sleep(STEP_TIMEOUT);
        }
    }
}
