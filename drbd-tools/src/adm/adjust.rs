//! `adjust`: the fewest commands from what runs to what is configured (`spec/cli.md` §5). It takes down a working
//! connection only after all others that can connect have done so.

use palisade_conf::ProxyView;
use palisade_conf::options::engine::{NET_FIXED, balances, default_is_a_choice};
use palisade_conf::options::{self, Class, OptionList, OptionSpec};
use palisade_conf::view::{PeerView, VolumeView};
use palisade_control::{
    ConnectionState, MetaIndex, Options, RunningConnection, RunningResource, RunningVolume,
};
use palisade_ui::{Failure, errln, print};

use super::bring_up::{Outcome, Parts, Queue, Stage, Work, add_peer, attach, connect, everything};
use super::exec::{Exec, Invocation};
use super::loaded_config::LoadedConfig;
use super::objects::{Resolved, Scope, resolve};
use super::request::Request;
use super::resource_lock::ResourceLock;
use super::running::{canonical, endpoint, is_recorded, running, value};
use super::unapplied::{self, UnappliedChange};
use super::{lines, proxy, verbs};

/// What is to be done.
#[derive(Default)]
struct Plan {
    queue: Queue,
    late: Vec<Late>,
    /// Exit status of what could not be planned.
    code: i32,
    /// What no command changes.
    stays: Vec<UnappliedChange>,
}

pub fn adjust(
    loaded: &LoadedConfig,
    found: &Resolved,
    exec: &Exec<'_>,
    request: &Request,
) -> Result<i32, Failure> {
    let _lock = ResourceLock::acquire(&Scope::of(&found.targets), exec);
    adjust_locked(loaded, found, exec, request)
}

/// As [`adjust`], for a caller that already holds the [`ResourceLock`].
pub fn adjust_locked(
    loaded: &LoadedConfig,
    found: &Resolved,
    exec: &Exec<'_>,
    request: &Request,
) -> Result<i32, Failure> {
    Ok(plan(loaded, found, exec, request)?.run(exec, Queue::run))
}

/// As [`adjust`], with stages and resources told instead of errors.
pub fn adjust_with_progress(
    loaded: &LoadedConfig,
    found: &Resolved,
    exec: &Exec<'_>,
    request: &Request,
) -> Result<i32, Failure> {
    let _lock = ResourceLock::acquire(&Scope::of(&found.targets), exec);
    let tells = request.verbose == 0 && !request.dry_run;
    let run = if tells { Queue::run_with_progress } else { Queue::run };
    Ok(plan(loaded, found, exec, request)?.run(exec, run))
}

/// `sh-list-adjustable`: the resources that `adjust` would do something about.
pub fn list(loaded: &LoadedConfig, exec: &Exec<'_>, request: &Request) -> Result<i32, Failure> {
    let Some(verb) = verbs::find("adjust") else { return Ok(super::EXIT_USAGE) };
    let found = resolve(verb, loaded, request)?;
    let plan = plan(loaded, &found, exec, request)?;
    let mut names = plan.queue.resources();
    for late in plan.late {
        if !names.contains(&late.resource) {
            names.push(late.resource);
        }
    }
    print(&names.iter().map(|name| format!("{name}\n")).collect::<String>());
    Ok(found.code.max(plan.code))
}

fn plan(
    loaded: &LoadedConfig,
    found: &Resolved,
    exec: &Exec<'_>,
    request: &Request,
) -> Result<Plan, Failure> {
    let parts =
        Parts { disk: !request.scanned.is_set("skip-disk"), net: !request.scanned.is_set("skip-net") };
    let proxies = |name: &str| match loaded.config.resource(name) {
        Some(resource) if parts.net => resource.proxies(&loaded.host),
        _ => Ok(Vec::new()),
    };
    let mut plan = Plan::default();
    for scope in &Scope::of(&found.targets) {
        let name = &scope.view.resource;
        match running(name) {
            // One engine that does not answer does not keep the others from being adjusted.
            Err(failure) => {
                plan.code = plan.code.max(failure.report());
                continue;
            }
            Ok(None) => everything(&mut plan.queue, scope, request, parts),
            Ok(Some(running)) => {
                let bundled = !exec.has_own_drbdsetup() && !is_recorded();
                Adjuster { scope, running: &running, request, parts, bundled }.all(&mut plan);
            }
        }
        let named = |proxy: &ProxyView| proxy.peer_node_id.is_none_or(|id| scope.has_peer(id));
        for proxy in proxies(name)?.iter().filter(|proxy| named(proxy)) {
            adjust_proxy(&mut plan.queue, proxy, exec)?;
        }
    }
    for name in &found.proxy_nodes {
        for proxy in &proxies(name)? {
            adjust_proxy(&mut plan.queue, proxy, exec)?;
        }
    }
    Ok(plan)
}

fn adjust_proxy(queue: &mut Queue, proxy: &ProxyView, exec: &Exec<'_>) -> Result<(), Failure> {
    let lines = proxy::adjust(proxy, exec)?;
    if !lines.is_empty() {
        queue.push(Stage::NewPeer, &proxy.resource, Work::Chain(lines));
    }
    Ok(())
}

impl Plan {
    fn run(self, exec: &Exec<'_>, run: fn(Queue, &Exec<'_>) -> Outcome) -> i32 {
        let mut connecting = self.queue.resources_in(Stage::Connect);
        let Outcome { code, mut failed } = run(self.queue, exec);
        let mut worst = self.code.max(code);
        // The other connections come first, so that a resource never loses all its peers at once.
        for Late { resource, wait, queue } in self.late {
            if failed.contains(&resource) {
                continue;
            }
            if let Some(wait) = wait.filter(|_| connecting.contains(&resource)) {
                let code = exec.run_quietly(&resource, &wait);
                if code != 0 && code != EXIT_WAIT_TIMEOUT {
                    worst = worst.max(code);
                    failed.insert(resource);
                    continue;
                }
            }
            let outcome = run(queue, exec);
            worst = worst.max(outcome.code);
            failed.extend(outcome.failed);
            connecting.insert(resource);
        }
        for UnappliedChange { why, is_failure } in self.stays {
            errln!("{why}");
            worst = worst.max(if is_failure { super::EXIT_USAGE } else { 0 });
        }
        worst
    }
}

/// Exit status of a wait that timed out. The work goes on then.
const EXIT_WAIT_TIMEOUT: i32 = 5;

/// Work that takes a working connection down.
struct Late {
    resource: String,
    /// The wait before it, if there are other connections to wait for.
    wait: Option<Invocation>,
    queue: Queue,
}

struct Adjuster<'a> {
    scope: &'a Scope,
    running: &'a RunningResource,
    request: &'a Request,
    parts: Parts,
    /// Whether the bundled engine runs it.
    bundled: bool,
}

impl Adjuster<'_> {
    fn all(&self, plan: &mut Plan) {
        let queue = &mut plan.queue;
        let name = self.name();
        if differ(Class::Resource, &self.scope.view.options, &self.running.options, &[]) {
            let line = Invocation::setup(["resource-options", name, "--set-defaults"]);
            queue.line(Stage::ResourceOptions, name, line.with(lines::options(&self.scope.view.options)));
        }
        let file = self.request.config_file.as_deref().unwrap_or_default();
        let wanted = lines::handlers(&self.scope.view, file);
        if let palisade_control::Command::Handlers { handlers, .. } = &wanted
            && *handlers != self.running.handlers
        {
            queue.push(Stage::ResourceOptions, name, Work::Handlers(wanted.clone()));
        }
        if self.parts.disk {
            for gone in &self.running.volumes {
                let vnr = u32::from(gone.volume);
                if self.scope.has_volume(vnr) && !self.scope.view.volumes.iter().any(|v| v.vnr == vnr) {
                    self.remove_volume(queue, gone);
                }
            }
        }
        for volume in self.scope.volumes() {
            self.volume(queue, volume);
            if let Some(runs) = self.kept(volume.vnr).filter(|_| self.bundled) {
                plan.stays.extend(unapplied::device(name, volume, runs));
            }
        }
        if self.parts.net {
            self.connections(plan);
        }
    }

    fn name(&self) -> &str {
        &self.scope.view.resource
    }

    fn remove_volume(&self, queue: &mut Queue, gone: &RunningVolume) {
        let name = self.name();
        if gone.backing.is_some() {
            self.detach(queue, gone.minor);
        }
        queue.line(Stage::PrepareDisk, name, Invocation::setup(["del-minor", &gone.minor.to_string()]));
    }

    fn detach(&self, queue: &mut Queue, minor: u32) {
        let line = Invocation::setup(["detach", "--diskless", &minor.to_string()]);
        queue.line(Stage::PrepareDisk, self.name(), line);
    }

    /// The volume as it runs, unless it will be made anew.
    fn kept(&self, vnr: u32) -> Option<&RunningVolume> {
        let wanted = self.scope.view.volumes.iter().find(|v| v.vnr == vnr)?;
        let runs = self.running.volumes.iter().find(|v| u32::from(v.volume) == vnr)?;
        (runs.minor == wanted.minor || !self.parts.disk).then_some(runs)
    }

    fn volume(&self, queue: &mut Queue, wanted: &VolumeView) {
        let name = self.name();
        let Some(runs) = self.kept(wanted.vnr) else {
            if let Some(other) = self.running.volumes.iter().find(|v| u32::from(v.volume) == wanted.vnr) {
                self.remove_volume(queue, other);
            }
            queue.line(Stage::NewMinor, name, lines::new_minor(&self.scope.view, wanted));
            if self.parts.disk && wanted.disk.is_some() {
                attach(queue, name, wanted);
            }
            return;
        };
        if !self.parts.disk {
            return;
        }
        match (&runs.backing, &wanted.disk) {
            (None, None) => {}
            (None, Some(_)) => attach(queue, name, wanted),
            (Some(_), None) => self.detach(queue, wanted.minor),
            (Some(_), Some(_)) => self.attached(queue, wanted, runs),
        }
    }

    fn attached(&self, queue: &mut Queue, wanted: &VolumeView, runs: &RunningVolume) {
        let (Some(backing), Some(disk)) = (&runs.backing, &wanted.disk) else { return };
        let name = self.name();
        let minor = wanted.minor.to_string();
        let (meta, _) = lines::meta_device(wanted);
        let internal = matches!(wanted.meta_disk, None | Some(palisade_conf::MetaDisk::Internal));
        let same_meta = internal == (backing.meta_index == MetaIndex::Internal)
            && (internal || same_device(&meta, &backing.meta_disk));
        if !same_device(disk, &backing.disk) || !same_meta {
            self.detach(queue, wanted.minor);
            attach(queue, name, wanted);
            return;
        }
        let options = &wanted.attach_options;
        if differ_in(Class::Attach, "size", options, &backing.options) {
            let chain = lines::resize(wanted, options.value("size"));
            queue.push(Stage::Attach, name, Work::Chain(chain.to_vec()));
        }
        if differ(Class::Attach, options, &backing.options, &["size"]) {
            let mut rest = options.clone();
            rest.remove("size");
            let line =
                Invocation::setup(["disk-options", &minor, "--set-defaults"]).with(lines::options(&rest));
            // The disk must have its bitmap before the peers that use it are made.
            let gets_bitmap = differ_in(Class::Attach, "bitmap", options, &backing.options)
                && options.value("bitmap") != Some("no");
            let stage = if gets_bitmap { Stage::NewMinor } else { Stage::Attach };
            queue.line(stage, name, line);
        }
    }

    fn connections(&self, Plan { queue, late, stays, .. }: &mut Plan) {
        let name = self.name();
        for gone in &self.running.connections {
            let id = u32::from(gone.peer_node_id);
            if self.scope.has_peer(id) && !self.scope.view.peers.iter().any(|p| p.node_id == id) {
                let line = Invocation::setup(["del-peer", name, &gone.peer_node_id.to_string()]);
                queue.line(Stage::DelPeer, name, line);
            }
        }
        for peer in self.scope.peers() {
            match self.running.connections.iter().find(|c| u32::from(c.peer_node_id) == peer.node_id) {
                None => add_peer(queue, self.scope, peer, self.request),
                Some(runs) => {
                    let stay =
                        if self.bundled { unapplied::connection(name, peer, runs) } else { Vec::new() };
                    let is_left_alone = stay.iter().any(|stays| stays.is_failure);
                    stays.extend(stay);
                    if is_left_alone {
                        continue;
                    }
                    let mut work = Queue::default();
                    self.connection(&mut work, peer, runs);
                    let drops = work.has(Stage::Disconnect) || work.has(Stage::DelPeer);
                    if drops && runs.connection_state == ConnectionState::Connected {
                        late.push(Late { resource: name.to_owned(), wait: self.wait(peer), queue: work });
                    } else {
                        queue.append(work);
                    }
                }
            }
        }
    }

    /// Waits for twice the time a peer may take to answer, at least a second (`spec/cli.md` §5).
    fn wait(&self, peer: &PeerView) -> Option<Invocation> {
        const TENTHS: u64 = 10;
        if self.scope.view.peers.len() < 2 {
            return None;
        }
        let net = canonical(&peer.net);
        let tenths = |name: &str| {
            options::find_in(Class::Net, name).and_then(|s| value(s, &net).parse::<u64>().ok()).unwrap_or(0)
        };
        let limit = Some(tenths("socket-check-timeout")).filter(|t| *t > 0).unwrap_or(tenths("ping-timeout"));
        let seconds = (2 * limit / TENTHS).max(1);
        let timeouts = ["wfc-timeout", "degr-wfc-timeout", "outdated-wfc-timeout"];
        let words = timeouts.iter().map(|name| format!("--{name}={seconds}"));
        Some(Invocation::setup(["wait-connect-resource", self.name()]).with(words))
    }

    fn connection(&self, queue: &mut Queue, peer: &PeerView, runs: &RunningConnection) {
        let name = self.name();
        let net = canonical(&peer.net);
        let is_new = |spec: &&OptionSpec| {
            let (wanted, runs) = (value(spec, &net), value(spec, &runs.options));
            if self.bundled { !spec.means_the_same(&wanted, &runs) } else { wanted != runs }
        };
        let mut fixed = options::of(Class::Net).filter(|spec| NET_FIXED.contains(&spec.name));
        let other_paths = balances(|name| net.get(name)) != balances(|name| runs.options.get(name));
        if (self.bundled && other_paths) || fixed.any(|spec| is_new(&spec)) {
            queue.line(Stage::DelPeer, name, lines::connection("del-peer", &self.scope.view, peer));
            add_peer(queue, self.scope, peer, self.request);
            return;
        }
        // After a replica has moved its node id may belong to another node.
        let renamed = !runs.name.is_empty() && runs.name != peer.connection_name;
        if renamed || differ(Class::Net, &peer.net, &runs.options, NET_FIXED) {
            queue.line(Stage::NetOptions, name, lines::net_options(&self.scope.view, peer, true));
        }
        let disconnected = self.paths(queue, peer, runs);
        self.peer_devices(queue, peer, runs);
        if disconnected || runs.connection_state == ConnectionState::StandAlone {
            connect(queue, &self.scope.view, peer, self.request);
        }
    }

    /// Whether the connection is taken down to exchange its only path.
    fn paths(&self, queue: &mut Queue, peer: &PeerView, runs: &RunningConnection) -> bool {
        let name = self.name();
        let wanted: Vec<_> =
            peer.paths.iter().map(|p| (endpoint(&p.own).zip(endpoint(&p.peer)), p)).collect();
        let running: Vec<_> = runs.paths.iter().map(|r| (r.local.clone(), r.remote.clone())).collect();
        let gone: Vec<_> =
            running.iter().filter(|r| !wanted.iter().any(|(w, _)| w.as_ref() == Some(r))).collect();
        let last = gone.len() == runs.paths.len() && !gone.is_empty();
        let disconnect = last && runs.connection_state != ConnectionState::StandAlone;
        if disconnect {
            queue.line(Stage::Disconnect, name, lines::connection("disconnect", &self.scope.view, peer));
        }
        for (local, remote) in gone {
            let line = lines::connection("del-path", &self.scope.view, peer);
            queue.line(Stage::DelPeer, name, line.with([local.to_string(), remote.to_string()]));
        }
        for (ends, path) in &wanted {
            if !ends.as_ref().is_some_and(|ends| running.contains(ends)) {
                queue.line(Stage::NewPath, name, lines::path("new-path", &self.scope.view, peer, path));
            }
        }
        disconnect
    }

    fn peer_devices(&self, queue: &mut Queue, peer: &PeerView, runs: &RunningConnection) {
        let none = Options::new();
        for volume in peer.volumes.iter().filter(|volume| self.scope.has_volume(volume.vnr)) {
            let kept = self.kept(volume.vnr);
            if kept.is_none() && !self.parts.disk {
                continue;
            }
            let runs = kept.and_then(|v| runs.peer_devices.iter().find(|p| p.volume == v.volume));
            let known = runs.map_or(&none, |p| &p.options);
            let set_or_unset = |name| volume.options.get(name).is_some() != known.get(name).is_some();
            let mut chosen =
                options::of(Class::PeerDevice).map(|spec| spec.name).filter(|name| default_is_a_choice(name));
            if differ(Class::PeerDevice, &volume.options, known, &[])
                || self.bundled && chosen.any(set_or_unset)
            {
                let line = lines::peer_device("peer-device-options", &self.scope.view, peer, volume.vnr)
                    .with(["--set-defaults"])
                    .with(lines::options(&volume.options));
                queue.line(Stage::PeerDeviceOptions, self.name(), line);
            }
        }
    }
}

/// Whether options differ. Where one is not set, it has its default.
fn differ(class: Class, wanted: &OptionList, runs: &Options, except: &[&str]) -> bool {
    let wanted = canonical(wanted);
    options::of(class)
        .filter(|s| !s.name.starts_with('_') && !except.contains(&s.name))
        .any(|spec| value(spec, &wanted) != value(spec, runs))
}

fn differ_in(class: Class, name: &str, wanted: &OptionList, runs: &Options) -> bool {
    let wanted = canonical(wanted);
    options::find_in(class, name).is_some_and(|spec| value(spec, &wanted) != value(spec, runs))
}

/// The same device, perhaps under another name.
fn same_device(a: &str, b: &str) -> bool {
    let real = |p: &str| std::fs::canonicalize(p).ok();
    a == b || real(a).is_some_and(|a| real(b) == Some(a))
}
