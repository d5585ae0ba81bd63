//! Sessions with the nodes of a volume, each through its manager or `ssh`, and with this node through a process of its own.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{BufRead, BufReader, Read, Write};
use std::os::unix::process::CommandExt;
use std::process::{Child, ChildStdin, Command, Stdio};
use std::sync::mpsc::{self, Receiver};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, anyhow};
use palisade_api::call::Call;
use palisade_control::ResourceStatus;
use palisade_node::lock;
use palisade_node::message::{HEARTBEAT_TIMEOUT, Task};
use palisade_node::transport::{CONNECT_TIMEOUT, failure_reason, transport};
use palisade_os::Deadline;
use palisade_ui::{Errors, journal};
use palisade_volume::config::is_local;
use serde::de::DeserializeOwned;

use crate::operation::{Holder, Operation};
use crate::{attempt, dry_run, pending};

/// Longest time for one task: programs on the other side have limits of their own.
const TASK_TIMEOUT: Duration = Duration::from_secs(300);

/// How long to wait for the standard error of a session that has exited.
const STDERR_TIMEOUT: Duration = Duration::from_secs(2);

/// Hours of resync must not fail because some other command is slow.
const RELOCK_TIMEOUT: Duration = Duration::from_secs(280);
/// Maximum number of bytes read from ssh's standard error.
const STDERR_BYTES_MAX: u64 = 64 << 10;

/// A node that is down, or that refuses the session.
#[derive(Debug, thiserror::Error)]
#[error("{node}: {reason}")]
pub struct Unreachable {
    pub node: String,
    pub reason: String,
}

/// The nodes that are unreachable, each with the reason.
pub type Absent = BTreeMap<String, String>;

/// A session with one node. It ends with the last clone.
#[derive(Clone)]
pub struct Node {
    /// Its name.
    pub name: String,
    session: Arc<Mutex<Session>>,
}

struct Session {
    child: Child,
    /// Also used for the heartbeats.
    input: Arc<Mutex<Option<ChildStdin>>>,
    answers: Receiver<String>,
    /// What was written to standard error, at the end of the session.
    stderr: Receiver<String>,
}

impl Node {
    /// A session with this node, without its lock.
    pub fn local() -> Result<Self> {
        Self::connect(&palisade_os::hostname(), CONNECT_TIMEOUT)
    }

    /// Starts a session without taking the lock.
    pub fn connect(name: &str, timeout: Duration) -> Result<Self> {
        let mut command = if is_local(name) {
            let own = palisade_os::program::current().context("cannot locate the palisade executable")?;
            let mut command = Command::new(own);
            // Ctrl-C must not kill it: it thaws and resumes the volume when its input ends.
            command.args(["volume", "serve"]).process_group(0);
            command
        } else {
            let (program, args) = transport(name, timeout);
            let mut command = Command::new(program);
            command.args(args);
            command
        };
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
        let mut child = command
            .spawn()
            .with_context(|| format!("{name}: cannot run {}", command.get_program().to_string_lossy()))?;
        let input = Arc::new(Mutex::new(child.stdin.take()));
        let (answer_sender, answers) = mpsc::channel();
        if let Some(output) = child.stdout.take() {
            std::thread::spawn(move || {
                BufReader::new(output)
                    .lines()
                    .map_while(Result::ok)
                    .all(|line| answer_sender.send(line).is_ok())
            });
        }
        let (stderr_sender, stderr) = mpsc::channel();
        if let Some(errors) = child.stderr.take() {
            std::thread::spawn(move || {
                let mut text = String::new();
                let _ = errors.take(STDERR_BYTES_MAX).read_to_string(&mut text);
                stderr_sender.send(text)
            });
        }
        let weak = Arc::downgrade(&input);
        std::thread::spawn(move || {
            while let Some(input) = weak.upgrade() {
                let alive =
                    input.lock().unwrap_or_else(PoisonError::into_inner).as_mut().map(|i| i.write_all(b"\n"));
                if alive.is_none_or(|written| written.is_err()) {
                    return;
                }
                drop(input);
                std::thread::sleep(HEARTBEAT_TIMEOUT / 4);
            }
        });
        Ok(Self {
            name: name.to_owned(),
            session: Arc::new(Mutex::new(Session { child, input, answers, stderr })),
        })
    }

    /// Sends a request to the node's manager.
    pub fn manager<T: DeserializeOwned>(&self, call: Call<T>) -> Result<T> {
        self.request(&Task::Manager(call.untyped()))
    }

    /// Has the node carry out a task.
    pub fn request<T: DeserializeOwned>(&self, task: &Task) -> Result<T> {
        dry_run::check(&self.name, task)?;
        let named = |why: &str| anyhow!("{}: {}", self.name, why.trim_end_matches('.'));
        let session = self.session.lock().unwrap_or_else(PoisonError::into_inner);
        let mut text = serde_json::to_vec(task).with_context(|| self.name.clone())?;
        text.push(b'\n');
        // A session that has ended says why on its standard error.
        if let Some(input) = session.input.lock().unwrap_or_else(PoisonError::into_inner).as_mut() {
            let _ = input.write_all(&text).and_then(|()| input.flush());
        }
        let end = (!task.is_unbounded()).then(|| Instant::now() + TASK_TIMEOUT);
        // The shell of the far side may greet before the first answer.
        let answer = std::iter::from_fn(|| match end {
            Some(end) => session.answers.recv_timeout(end.saturating_duration_since(Instant::now())).ok(),
            None => session.answers.recv().ok(),
        })
        .find_map(|line| parse_answer(&line));
        let Some(answer) = answer else {
            attempt::lost_node();
            let stderr = session.stderr.recv_timeout(STDERR_TIMEOUT).unwrap_or_default();
            return Err(Unreachable { node: self.name.clone(), reason: failure_reason(&stderr) }.into());
        };
        answer
            .map_err(|why| named(&why))?
            .with_context(|| format!("{}: cannot parse the response", self.name))
    }
}

/// `None` if the line is no answer. The outer error is the node's; the inner one means that its result is not a `T`.
fn parse_answer<T: DeserializeOwned>(line: &str) -> Option<Result<serde_json::Result<T>, String>> {
    // A report has megabytes, and the detour through a `Value` costs several times as much.
    match serde_json::from_str::<Result<T, String>>(line) {
        Ok(answer) => Some(answer.map(Ok)),
        Err(_) => Some(serde_json::from_str::<Result<_, String>>(line).ok()?.map(serde_json::from_value)),
    }
}

impl Drop for Session {
    fn drop(&mut self) {
        // Its end ends the session on the other side.
        drop(self.input.lock().unwrap_or_else(PoisonError::into_inner).take());
        let _ = self.child.wait();
    }
}

/// The nodes that a command is about.
#[derive(Default)]
pub struct Nodes {
    pub sessions: Vec<Node>,
    operation: Arc<Operation>,
}

impl Nodes {
    /// Opens a session with each, and takes their locks.
    pub fn connect(names: &BTreeSet<String>, holder: &Holder) -> Result<Self> {
        let (nodes, reasons) = Self::reach(names, holder);
        reasons.check().map(|()| nodes)
    }

    /// As [`Self::connect`], but gives those that can be had, and why the others cannot.
    pub fn reach(names: &BTreeSet<String>, holder: &Holder) -> (Self, Errors) {
        let (nodes, reasons) = Self::lock(names, holder);
        // A command must not find a node in the state that it had before it was down.
        if !dry_run::is_enabled() {
            pending::deliver(&nodes).warn();
        }
        (nodes, reasons)
    }

    /// As [`Self::connect`], but leaves out the nodes that are unreachable.
    pub fn available(names: &BTreeSet<String>, holder: &Holder) -> Result<(Self, Absent)> {
        let (nodes, reasons) = Self::reach(names, holder);
        let (mut absent, mut others) = (Absent::new(), Errors::default());
        for error in reasons {
            match error.downcast::<Unreachable>() {
                Ok(Unreachable { node, reason }) => drop(absent.insert(node, reason)),
                Err(error) => others.push(error),
            }
        }
        others.check().map(|()| (nodes, absent))
    }

    /// As [`Self::reach`], without delivering the pending changes.
    pub fn lock(names: &BTreeSet<String>, holder: &Holder) -> (Self, Errors) {
        let (all, mut reasons) = Self::unlocked(names, CONNECT_TIMEOUT);
        // First, so that no lock is held during the wait for a node that is down.
        let up = all.survey::<()>(&Task::Listen(None), &mut reasons);
        let mut nodes = all.sessions;
        nodes.retain(|node| up.iter().any(|(name, ())| *name == node.name));
        // Many jobs may be queueing, and nobody is there to retry.
        let mut timeout = if journal::is_unattended() { RELOCK_TIMEOUT } else { lock::TIMEOUT };
        // In the order of their names: two commands at once never wait for each other.
        nodes.retain(|node| {
            let task = Task::Lock {
                holder: holder.to_string(),
                volumes: holder.volumes.clone(),
                timeout: Some(timeout),
            };
            let locked = node.request::<()>(&task);
            if locked.as_ref().is_err_and(|why| !why.is::<Unreachable>()) {
                timeout = Duration::ZERO;
            }
            reasons.ok(locked).is_some()
        });
        (
            Self { sessions: nodes.clone(), operation: Arc::new(Operation::new(holder.clone(), nodes)) },
            reasons,
        )
    }

    /// Lets other commands run during long `work`, unless they are about these volumes.
    pub fn reserving<T>(&self, volumes: BTreeSet<String>, work: impl FnOnce() -> Result<T>) -> Result<T> {
        let all = self.all();
        let released = all.survey::<()>(&Task::Reserve(volumes), &mut Errors::default());
        // Cancelled work is rolled back, which needs the locks too.
        let result = match work() {
            Err(why) if !why.is::<attempt::Cancelled>() => return Err(why),
            result => result,
        };
        let deadline = Deadline::after(RELOCK_TIMEOUT);
        for (name, ()) in released {
            let task = Task::Lock {
                holder: self.operation.holder.to_string(),
                volumes: Some(BTreeSet::new()),
                timeout: Some(deadline.left()),
            };
            // A node that was lost meanwhile fails the next task that needs it.
            all.get(&name)?
                .request(&task)
                .or_else(|why| if why.is::<Unreachable>() { Ok(()) } else { Err(why) })?;
        }
        pending::deliver(&all).warn();
        result
    }

    pub fn operation(&self) -> &Operation {
        &self.operation
    }

    /// All nodes that the command has locked.
    pub fn all(&self) -> Self {
        Self { sessions: self.operation.sessions.clone(), operation: Arc::clone(&self.operation) }
    }

    /// The same sessions, with the chosen nodes only.
    pub fn only(&self, is_chosen: impl Fn(&str) -> bool) -> Self {
        Self {
            sessions: self.sessions.iter().filter(|node| is_chosen(&node.name)).cloned().collect(),
            operation: Arc::clone(&self.operation),
        }
    }

    pub fn has(&self, name: &str) -> bool {
        self.get(name).is_ok()
    }

    pub fn names(&self) -> BTreeSet<String> {
        self.sessions.iter().map(|node| node.name.clone()).collect()
    }

    /// Starts sessions without taking the locks. A node that is down fails its first task after `timeout`.
    pub fn unlocked(names: &BTreeSet<String>, timeout: Duration) -> (Self, Errors) {
        let mut reasons = Errors::default();
        let nodes = names.iter().filter_map(|name| reasons.ok(Node::connect(name, timeout))).collect();
        (Self { sessions: nodes, operation: Arc::default() }, reasons)
    }

    /// One of them.
    pub fn get(&self, name: &str) -> Result<&Node> {
        let found = self.sessions.iter().find(|node| palisade_conf::hostnames_equal(&node.name, name));
        found.with_context(|| format!("{name}: no session with this node"))
    }

    /// As [`Self::each`], with the same task for the nodes whose names are chosen.
    pub fn chosen<T: DeserializeOwned + Send>(
        &self,
        is_chosen: impl Fn(&str) -> bool + Sync,
        task: &Task,
    ) -> Result<Vec<(String, T)>> {
        self.each(|node| is_chosen(&node.name).then(|| task.clone()))
    }

    /// Has several carry out a task each, all at once; gives the answers in the order of the nodes, or all reasons.
    pub fn each<T: DeserializeOwned + Send>(
        &self,
        task: impl Fn(&Node) -> Option<Task> + Sync,
    ) -> Result<Vec<(String, T)>> {
        Errors::try_collect(self.ask(task))
    }

    /// As [`Self::each`] with one task for all, but returns the answers that there are, and adds the errors to `reasons`.
    pub fn survey<T: DeserializeOwned + Send>(&self, task: &Task, reasons: &mut Errors) -> Vec<(String, T)> {
        self.ask(|_| Some(task.clone())).into_iter().filter_map(|answer| reasons.ok(answer)).collect()
    }

    /// The text of a volume's resource file, on each node that can read one.
    pub fn files(&self, name: &str) -> BTreeMap<String, String> {
        let task = Task::ReadConfig { name: name.to_owned() };
        let files = self.survey::<(String, String)>(&task, &mut Errors::default());
        files.into_iter().map(|(node, (_, text))| (node, text)).collect()
    }

    /// Sends one task to all at once, and returns each node's answer or error.
    pub fn results<T: DeserializeOwned + Send>(&self, task: &Task) -> Vec<(String, Result<T>)> {
        let answers =
            self.ask(|_| Some(task.clone())).into_iter().map(|answer| answer.map(|(_, value)| value));
        self.sessions.iter().map(|node| node.name.clone()).zip(answers).collect()
    }

    fn ask<T: DeserializeOwned + Send>(
        &self,
        task: impl Fn(&Node) -> Option<Task> + Sync,
    ) -> Vec<Result<(String, T)>> {
        std::thread::scope(|scope| {
            let task = &task;
            let ask = |node: &Node| task(node).map(|task| Ok((node.name.clone(), node.request(&task)?)));
            let asked: Vec<_> = self.sessions.iter().map(|node| scope.spawn(move || ask(node))).collect();
            asked
                .into_iter()
                .filter_map(|asked| asked.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic)))
                .collect()
        })
    }
}

/// The state of a volume on a node.
pub fn state(node: &Node, name: &str) -> Result<Option<ResourceStatus>> {
    node.request(&Task::Status { name: name.to_owned() })
}
