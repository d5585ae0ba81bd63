//! `crm-fence-peer.sh`, `crm-fence-peer.9.sh`, `crm-unfence-peer.sh`, `crm-unfence-peer.9.sh`: a lost peer is
//! kept from being promoted by a location constraint in Pacemaker's CIB, and admitted again when its data
//! are current (`spec/fence-peer.md` §2 to §7).
//!
//! ```text
//! options, environment ──► members ──► desired constraint ─┐
//!                            ▲                             ├─► fence ──► exit code, maybe suicide
//!        CIB ────────────────┴──► decision (peer states) ──┤
//!        DRBD's disks ─────────────────────────────────────┴─► unfence
//! ```
//!
//! The environment tells which DRBD called, whatever name was used. What differs from the scripts is in
//! `docs/deviations.md`.

use std::cell::OnceCell;
use std::io::IsTerminal;
use std::time::{Duration, Instant};

use anyhow::{bail, ensure};
use palisade_os::Deadline;
use palisade_os::error::sentence;
use palisade_os::lock::Lock;
use palisade_os::log::HandlerLog;
use palisade_pacemaker::Environment;
use palisade_pacemaker::cib::tool::{Copy, QuorumQuery};
use palisade_pacemaker::cib::{Cib, CibError, CibTool};
use palisade_pacemaker::handler::Generation;

use crate::call::Call;
use crate::outcome::Outcome;

mod decision;
mod disks;
mod dry_run;
mod fence;
mod members;
mod options;
mod suicide;
#[cfg(test)]
mod tests;
mod unfence;

use disks::Disks;
use members::Ids;
use options::{Options, Parsed};

/// Timeout of a status query to the replication engine.
const ENGINE_TIMEOUT: Duration = Duration::from_secs(10);

/// Timeout of one quorum query.
const QUORUM_TIMEOUT: Duration = Duration::from_secs(5);

/// Result of a run.
#[derive(Debug, Clone, PartialEq, Eq)]
struct Verdict {
    outcome: Outcome,
    /// The reason, a clause for the last line of the log.
    why: String,
    warn: bool,
    /// Whether this failure ends a Primary that has `--suicide-on-failure-if-primary`.
    hopeless: bool,
}

impl Verdict {
    fn good(outcome: Outcome, why: impl Into<String>) -> Self {
        Self { outcome, why: why.into(), warn: false, hopeless: false }
    }

    fn warning(outcome: Outcome, why: impl Into<String>) -> Self {
        Self { outcome, why: why.into(), warn: true, hopeless: false }
    }

    fn bad(outcome: Outcome, why: impl Into<String>) -> Self {
        Self { outcome, why: why.into(), warn: true, hopeless: true }
    }
}

/// Everything a run works with.
struct Context<'a> {
    options: &'a Options,
    environment: &'a Environment,
    resource: &'a str,
    tool: CibTool,
    host: String,
    /// [`Disks::clients`], read at most once.
    clients: OnceCell<u32>,
}

/// The fence handlers.
pub fn fence(call: &Call) -> Outcome {
    run(call, fence::run)
}

/// The unfence handlers.
pub fn unfence(call: &Call) -> Outcome {
    run(call, unfence::run)
}

/// `test`: what the fence handler would do now.
pub fn test(call: &Call) -> Outcome {
    let Parsed { options, complaints } = Parsed::new(&call.args, &call.environment, false);
    for complaint in &complaints {
        println!("  warning: {complaint}");
    }
    let Some(resource) = options.resource.as_deref() else {
        println!("  No resource specified: set DRBD_RESOURCE or use --resource.");
        return Outcome::Undecided;
    };
    let disks = Disks::read(resource, &call.environment, ENGINE_TIMEOUT).ok().flatten();
    let environment = dry_run::environment_of_loss(&call.environment, disks.as_ref());
    dry_run::run(&context(&options, &environment, resource))
}

fn context<'a>(options: &'a Options, environment: &'a Environment, resource: &'a str) -> Context<'a> {
    Context {
        options,
        environment,
        resource,
        tool: CibTool,
        host: palisade_os::hostname(),
        clients: OnceCell::new(),
    }
}

fn run(call: &Call, work: impl FnOnce(&Context<'_>) -> Verdict) -> Outcome {
    let Parsed { options, complaints } =
        Parsed::new(&call.args, &call.environment, std::io::stdin().is_terminal());
    HandlerLog::new(&call.name, options.facility).prefixed().install();
    if !options.quiet {
        tracing::info!("{} {}", call.environment.to_log(), call.name);
    }
    for complaint in &complaints {
        tracing::warn!("{complaint}");
    }
    for name in call.environment.too_long() {
        tracing::warn!("Ignoring environment variable {name}: value too long.");
    }
    let Some(resource) = options.resource.as_deref() else {
        tracing::error!("No resource specified: set DRBD_RESOURCE or use --resource.");
        return Outcome::Undecided;
    };
    let lock = options.lock.as_deref().map(|path| Lock::take(path, options.flock_timeout));
    let waited = call.begun.elapsed();
    if let Some(Err(error)) = &lock {
        if options.flock_required {
            tracing::error!("{} Aborting because of --flock-required.", sentence(error));
            return Outcome::Undecided;
        }
        tracing::warn!("{} Continuing without the lock.", sentence(error));
    }
    let context = context(&options, &call.environment, resource);
    let begun = Instant::now();
    let verdict = work(&context);
    conclude(&context, &verdict, waited, begun.elapsed());
    drop(lock);
    verdict.outcome
}

/// Logs the line with result, reason and time. Then it ends this node, if that was asked for and is due.
fn conclude(context: &Context<'_>, verdict: &Verdict, waited: Duration, spent: Duration) {
    let line = format!(
        "{}: exit {} ({}): {} [waited {} ms for the lock, ran for {} ms]",
        context.resource,
        verdict.outcome.code(),
        verdict.outcome.meaning(),
        verdict.why,
        waited.as_millis(),
        spent.as_millis()
    );
    match (verdict.warn, context.options.quiet, verdict.outcome) {
        (true, ..) => tracing::warn!("{line}"),
        (false, true, Outcome::Done) => {}
        (false, ..) => tracing::info!("{line}"),
    }
    if verdict.hopeless && !verdict.outcome.resumes() && context.options.suicide {
        suicide::if_primary(context);
    }
}

impl Context<'_> {
    fn disks(&self) -> Result<Option<Disks>, palisade_control::BackendError> {
        Disks::read(self.resource, self.environment, ENGINE_TIMEOUT)
    }

    /// Mask of the diskless nodes outside the cluster, such as a tiebreaker. The cluster can neither fence nor promote
    /// them, and they hold no data that could diverge, so there is nothing to wait for.
    fn outsiders(&self, cib: &Cib) -> u32 {
        let unknown = members::unknown_to_cluster(cib, self.environment);
        if unknown == 0 {
            return 0;
        }
        unknown & self.clients.get_or_init(|| self.disks().ok().flatten().map_or(0, |disks| disks.clients))
    }

    /// Whether DRBD 8.4 called.
    fn is_eight(&self) -> bool {
        self.environment.generation() == Some(Generation::Eight)
    }

    /// Node ids of the configuration other than this node's.
    fn other_ids(&self) -> Vec<u8> {
        let own = self.environment.my_node_id().ok().flatten();
        if own.is_none() {
            return Vec::new();
        }
        self.environment.nodes().into_keys().filter(|id| Some(*id) != own).collect()
    }

    /// Name of this node in the cluster; asked only where the host name does not tell.
    fn own_name(&self) -> Option<String> {
        self.tool.own_name(QUORUM_TIMEOUT).ok()
    }

    /// Id of the resource that is constrained.
    fn target(&self, cib: &Cib) -> anyhow::Result<String> {
        if let Some(id) = &self.options.master_id {
            ensure!(cib.resource(id).is_some(), "The cluster has no resource with ID {id}.");
            return Ok(id.clone());
        }
        let mut found = cib.promotables_of_drbd(self.resource);
        if found.len() > 1
            && let Some(conf) = self.environment.engine_variable("DRBD_CONF")
        {
            // Resources of equal names may come from different configuration files.
            let same = |primitive| cib.parameter(primitive, "drbdconf").unwrap_or("/etc/drbd.conf") == conf;
            let narrowed: Vec<_> = found.iter().copied().filter(|one| same(one.primitive)).collect();
            if !narrowed.is_empty() {
                found = narrowed;
            }
        }
        let (resource, ids) = (self.resource, found.iter().map(|one| one.id).collect::<Vec<_>>());
        match ids.as_slice() {
            [] => bail!(
                "No clone, master or bundle in the cluster has a primitive with drbd_resource={resource}; specify the \
                 resource ID with --master-id."
            ),
            [one] => Ok((*one).to_owned()),
            several => bail!(
                "Multiple cluster resources have drbd_resource={resource}: {}; select one with --master-id.",
                several.join(", ")
            ),
        }
    }

    fn ids(&self, target: &str) -> Ids {
        Ids::new(&self.options.id_prefix, self.resource, target)
    }
}

/// Whether this partition may change the cluster's CIB. Without an answer it may not.
fn has_quorum(cib: &Cib, asked: &QuorumQuery) -> bool {
    cib.have_quorum()
        && asked.answer(QUORUM_TIMEOUT).unwrap_or_else(|error| {
            tracing::warn!("{error}");
            false
        })
}

/// Reads the CIB within the time that the cluster has to answer.
struct Reader {
    tool: CibTool,
    dc_timeout: Duration,
    /// Number of the next attempt, for its limit.
    attempt: usize,
}

/// Result of reading.
enum Read {
    /// The cluster's CIB.
    Cluster(Cib),
    /// The cluster did not answer in time; this is this node's own copy.
    Local(Cib),
}

impl Reader {
    const fn new(context: &Context<'_>) -> Self {
        Self { tool: context.tool, dc_timeout: context.options.dc_timeout, attempt: 0 }
    }

    /// Limit of one attempt: it grows, so that a slow cluster is heard at last (`spec/fence-peer.md` §3.4).
    fn limit(&self) -> Duration {
        const SECONDS: [u64; 9] = [1, 2, 2, 3, 4, 5, 6, 7, 9];
        Duration::from_secs(SECONDS[self.attempt.min(SECONDS.len() - 1)])
    }

    /// Reads the CIB. It tries again while waiting may help, for the time that a cluster has to elect a controller
    /// (`--dc-timeout`).
    fn read(&mut self) -> Result<Read, CibError> {
        let deadline = Deadline::after(self.dc_timeout.max(Duration::from_secs(1)));
        loop {
            let begun = Instant::now();
            let error = match self.tool.query(Copy::Cluster, deadline.step(self.limit())) {
                Ok(cib) => return Ok(Read::Cluster(cib)),
                Err(error) if !error.may_pass() => return Err(error),
                Err(error) => error,
            };
            self.attempt += 1;
            if deadline.is_over() {
                tracing::warn!(
                    "{} Timed out after {} s (--dc-timeout).",
                    sentence(&error),
                    self.dc_timeout.as_secs()
                );
                return self.tool.query(Copy::Local, Duration::from_secs(5)).map(Read::Local);
            }
            // A tool that fails at once is not asked more than twice a second.
            deadline.sleep(Duration::from_millis(500).saturating_sub(begun.elapsed()));
        }
    }
}
