//! `up`, and the queue that `up` and `adjust` fill: the work of all resources, stage by stage (`spec/cli.md` §4).
//!
//! After a failure the later stages of that resource are left out, and other resources go on. Three failures do not keep
//! a resource down: a disk that cannot be attached, a connection that cannot be begun, and new options that a connection or
//! peer in use cannot have now.

use std::collections::{BTreeMap, BTreeSet};

use palisade_conf::view::{HostView, PeerView, VolumeView};
use palisade_control::Command;
use palisade_os::parallel::parallel_map;
use palisade_ui::{Failure, errln, print};

use super::adjust::adjust_locked;
use super::exec::{Exec, Invocation};
use super::loaded_config::LoadedConfig;
use super::objects::{Resolved, Scope};
use super::request::Request;
use super::resource_lock::ResourceLock;
use super::running::running;
use super::{EXIT_USAGE, lines};

/// Order of the stages of `spec/cli.md` §4.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Stage {
    Resource,
    ResourceOptions,
    PrepareDisk,
    NewMinor,
    Disconnect,
    DelPeer,
    NewPeer,
    NewPath,
    NetOptions,
    PeerDeviceOptions,
    Attach,
    Connect,
}

impl Stage {
    /// Whether a failure also ends the rest of this stage for the resource.
    const fn is_needed(self) -> bool {
        matches!(self, Self::Resource | Self::PrepareDisk | Self::NewMinor | Self::DelPeer | Self::NewPeer)
    }

    /// What `adjust-with-progress` calls it.
    const fn title(self) -> &'static str {
        match self {
            Self::Resource => "create res",
            Self::ResourceOptions => "adjust res",
            Self::PrepareDisk | Self::NewMinor => "prepare disk",
            Self::Attach => "adjust disk",
            Self::Disconnect | Self::DelPeer | Self::NewPeer | Self::NewPath => "prepare net",
            Self::NetOptions => "adjust net",
            Self::PeerDeviceOptions => "adjust peer_devices",
            Self::Connect => "attempt to connect",
        }
    }
}

/// Something to do for a resource.
pub enum Work {
    Invocation(Invocation),
    /// Several lines of which each needs the one before.
    Chain(Vec<Invocation>),
    /// The same, to attach the disk of a volume.
    Attach {
        vnr: u32,
        disk: String,
        lines: Vec<Invocation>,
    },
    /// The engine is told its handlers.
    Handlers(Command),
}

/// Work of many resources, run stage by stage.
#[derive(Default)]
pub struct Queue {
    work: Vec<(Stage, String, Work)>,
}

impl Queue {
    pub fn push(&mut self, stage: Stage, resource: &str, work: Work) {
        self.work.push((stage, resource.to_owned(), work));
    }

    pub fn line(&mut self, stage: Stage, resource: &str, line: Invocation) {
        self.push(stage, resource, Work::Invocation(line));
    }

    /// Takes over the work of another queue.
    pub fn append(&mut self, mut other: Queue) {
        self.work.append(&mut other.work);
    }

    /// Whether there is work in a stage.
    pub fn has(&self, stage: Stage) -> bool {
        self.work.iter().any(|(s, ..)| *s == stage)
    }

    /// Resources with work in a stage.
    pub fn resources_in(&self, stage: Stage) -> BTreeSet<String> {
        self.work.iter().filter(|(s, ..)| *s == stage).map(|(_, r, _)| r.clone()).collect()
    }

    /// Names of the resources with any work, each once.
    pub fn resources(&self) -> Vec<String> {
        let mut seen = BTreeSet::new();
        self.work.iter().map(|(_, name, _)| name.clone()).filter(|name| seen.insert(name.clone())).collect()
    }

    /// Runs everything but what depends on something that failed. A stage begins when the one before has ended for all
    /// resources; within a stage they go on side by side.
    pub fn run(mut self, exec: &Exec<'_>) -> Outcome {
        self.work.sort_by_key(|(stage, ..)| *stage);
        let mut states: BTreeMap<&str, State> = BTreeMap::new();
        for works in self.work.chunk_by(|(one, ..), (other, ..)| one == other) {
            let Some((stage, ..)) = works.first() else { continue };
            let mut shares: Vec<Share<'_>> = Vec::new();
            let mut places: BTreeMap<&str, usize> = BTreeMap::new();
            for (_, resource, work) in works {
                let place = *places.entry(resource).or_insert(shares.len());
                if place == shares.len() {
                    let state = states.remove(resource.as_str()).unwrap_or_default();
                    shares.push(Share { resource, state, works: Vec::new() });
                }
                shares[place].works.push(work);
            }
            let run = |share| Share::run(share, *stage, exec);
            // What is shown has an order.
            let ended: Vec<_> =
                if exec.shows() { shares.into_iter().map(run).collect() } else { parallel_map(shares, run) };
            states.extend(ended);
        }
        let mut outcome = Outcome::default();
        for (resource, state) in states {
            if state.failed {
                outcome.failed(resource);
            }
            // A resource that was made here and is incomplete would be in the way of the next attempt.
            if state.made
                && state.stopped.is_some()
                && exec.run(resource, &Invocation::setup(["down", resource])) == 0
            {
                errln!("{resource}: failed to bring the resource up; it remains down.");
            }
        }
        outcome
    }

    /// Runs everything, and prints stages and resources instead of errors.
    pub fn run_with_progress(mut self, exec: &Exec<'_>) -> Outcome {
        const TITLE_WIDTH: usize = 15;
        self.work.sort_by_key(|(stage, ..)| *stage);
        let mut broken: BTreeSet<String> = BTreeSet::new();
        let mut title = "";
        let mut told: Option<&str> = None;
        let mut outcome = Outcome::default();
        print("[");
        for (stage, resource, work) in &self.work {
            if stage.title() != title {
                title = stage.title();
                told = None;
                print(&format!("\n{title:>TITLE_WIDTH$}:"));
            }
            if broken.contains(resource) {
                print(&format!(" [skipped:{resource}]"));
                continue;
            }
            if told != Some(resource.as_str()) {
                print(&format!(" {resource}"));
                told = Some(resource);
            }
            let code = work.run_silently(resource, exec);
            if code != 0 {
                print(&format!(":failed({}:{code})", work.verb()));
                outcome.failed(resource);
                if stage.is_needed() {
                    broken.insert(resource.clone());
                }
            }
        }
        print("\n]\n");
        outcome
    }
}

/// How far a resource has come.
#[derive(Debug, Default)]
struct State {
    /// The stage in which something failed that the rest needs.
    stopped: Option<Stage>,
    /// There was no such resource before.
    made: bool,
    failed: bool,
}

/// What a resource has to do in a stage.
struct Share<'a> {
    resource: &'a str,
    state: State,
    works: Vec<&'a Work>,
}

impl<'a> Share<'a> {
    fn run(self, stage: Stage, exec: &Exec<'_>) -> (&'a str, State) {
        let Self { resource, state: State { mut stopped, mut made, mut failed }, works } = self;
        for work in works {
            match stopped {
                Some(failed) if failed < stage => break,
                Some(_) if stage.is_needed() => {
                    errln!("drbdadm: {} {resource}: skipped due to earlier error", work.verb());
                    continue;
                }
                _ => {}
            }
            if work.run(resource, exec) != 0 {
                failed = true;
                // A peer in use goes on with its old options.
                let peer_works = stage == Stage::PeerDeviceOptions && !made;
                if !matches!(stage, Stage::Attach | Stage::NetOptions | Stage::Connect) && !peer_works {
                    stopped = Some(stage);
                }
            } else if work.verb() == "new-resource" && !exec.dry_run() {
                made = true;
            }
        }
        (resource, State { stopped, made, failed })
    }
}

/// How a queue ended.
#[derive(Debug, Default)]
pub struct Outcome {
    pub code: i32,
    /// Resources with a failure.
    pub failed: BTreeSet<String>,
}

impl Outcome {
    fn failed(&mut self, resource: &str) {
        self.code = EXIT_USAGE;
        self.failed.insert(resource.to_owned());
    }
}

impl Work {
    fn verb(&self) -> &str {
        let line = match self {
            Self::Invocation(line) => Some(line),
            Self::Chain(lines) | Self::Attach { lines, .. } => lines.last(),
            Self::Handlers(_) => None,
        };
        line.and_then(|l| l.args.first()).map_or("handlers", String::as_str)
    }

    fn run(&self, resource: &str, exec: &Exec<'_>) -> i32 {
        match self {
            Self::Invocation(line) => exec.run(resource, line),
            Self::Chain(lines) => chain(resource, lines, exec),
            Self::Attach { vnr, disk, lines } => {
                let code = chain(resource, lines, exec);
                if code != 0 {
                    errln!("{resource}: cannot attach {disk}; volume {vnr} remains diskless.");
                }
                code
            }
            Self::Handlers(command) => exec.tell_handlers(resource, command.clone()),
        }
    }

    fn run_silently(&self, resource: &str, exec: &Exec<'_>) -> i32 {
        let lines = match self {
            Self::Invocation(line) => std::slice::from_ref(line),
            Self::Chain(lines) | Self::Attach { lines, .. } => lines.as_slice(),
            Self::Handlers(command) => return exec.tell_handlers(resource, command.clone()),
        };
        lines.iter().map(|line| exec.run_silently(line)).find(|code| *code != 0).unwrap_or(0)
    }
}

/// Runs lines of which each needs the one before; the first failure ends them.
pub fn chain(resource: &str, lines: &[Invocation], exec: &Exec<'_>) -> i32 {
    lines.iter().map(|line| exec.run(resource, line)).find(|code| *code != 0).unwrap_or(0)
}

pub fn up(
    loaded: &LoadedConfig,
    found: &Resolved,
    exec: &Exec<'_>,
    request: &Request,
) -> Result<i32, Failure> {
    let scopes = Scope::of(&found.targets);
    let _lock = ResourceLock::acquire(&scopes, exec);
    // Guides start the service, make the metadata, and bring up what runs without its disk.
    let runs = |scope: &Scope| matches!(running(&scope.view.resource), Ok(Some(_)));
    if !exec.dry_run() && !exec.has_own_drbdsetup() && scopes.iter().any(runs) {
        return adjust_locked(loaded, found, exec, request);
    }
    let mut queue = Queue::default();
    for scope in &scopes {
        everything(&mut queue, scope, request, Parts { disk: true, net: true });
    }
    Ok(queue.run(exec).code)
}

/// What of a resource is set up.
#[derive(Debug, Clone, Copy)]
pub struct Parts {
    pub disk: bool,
    pub net: bool,
}

/// All commands for a resource that does not run.
pub fn everything(queue: &mut Queue, scope: &Scope, request: &Request, parts: Parts) {
    let view = &scope.view;
    let name = &view.resource;
    queue.line(Stage::Resource, name, lines::new_resource(view));
    let file = request.config_file.clone().unwrap_or_default();
    queue.push(Stage::Resource, name, Work::Handlers(lines::handlers(view, &file)));
    for volume in scope.volumes() {
        queue.line(Stage::NewMinor, name, lines::new_minor(view, volume));
        if parts.disk && volume.disk.is_some() {
            attach(queue, name, volume);
        }
    }
    if parts.net {
        for peer in scope.peers() {
            add_peer(queue, scope, peer, request);
        }
    }
}

pub fn attach(queue: &mut Queue, resource: &str, volume: &VolumeView) {
    let disk = volume.disk.clone().unwrap_or_default();
    queue.push(Stage::Attach, resource, Work::Attach { vnr: volume.vnr, disk, lines: lines::attach(volume) });
}

/// All commands for a connection that does not exist.
///
/// `adjust` goes by volume number and resets the options it does not give; `up` has nothing to reset.
pub fn add_peer(queue: &mut Queue, scope: &Scope, peer: &PeerView, request: &Request) {
    let view = &scope.view;
    let name = &view.resource;
    queue.line(Stage::NewPeer, name, lines::new_peer(view, peer));
    for path in &peer.paths {
        queue.line(Stage::NewPath, name, lines::path("new-path", view, peer, path));
    }
    let adjusts = request.verb != "up";
    let mut volumes: Vec<_> =
        peer.volumes.iter().filter(|v| !v.options.is_empty() && scope.has_volume(v.vnr)).collect();
    if adjusts {
        volumes.sort_by_key(|volume| volume.vnr);
    }
    for volume in volumes {
        let defaults = adjusts.then_some("--set-defaults");
        let line = lines::peer_device("peer-device-options", view, peer, volume.vnr).with(defaults);
        queue.line(Stage::PeerDeviceOptions, name, line.with(lines::options(&volume.options)));
    }
    connect(queue, view, peer, request);
}

pub fn connect(queue: &mut Queue, view: &HostView, peer: &PeerView, request: &Request) {
    let flags = ["discard-my-data", "tentative"].iter().filter(|f| request.scanned.is_set(f));
    let line = lines::connection("connect", view, peer).with(flags.map(|f| format!("--{f}")));
    queue.line(Stage::Connect, &view.resource, line);
}

/// Handlers run in another directory than this program.
pub fn absolute(file: &str) -> String {
    if file.is_empty() || file == "-" {
        return file.to_owned();
    }
    std::path::absolute(file)
        .ok()
        .and_then(|p| p.to_str().map(str::to_owned))
        .unwrap_or_else(|| file.to_owned())
}
