//! Who uses a device node, followed on a thread of its own.
//!
//! The kernel tells nobody that a block device is opened or closed. inotify tells it of the node, and a mount table of
//! its mounts; what neither can tell is looked at again from time to time. The device counts as unused only when all
//! that its last user left behind is written.

use crate::carried::Notification;
use crate::channel::Sender;
use crate::node::Node;
use crate::sys::{self, EventFd};
use crate::{Usage, User};
use nix::errno::Errno;
use nix::sys::inotify::{AddWatchFlags, InitFlags, Inotify};
use nix::time::{ClockId, clock_gettime};
use std::fs::File;
use std::io;
use std::os::fd::{AsFd, AsRawFd};
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

/// Time between two looks at users whose end nothing announces.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// The same while a file system is being unmounted; it doubles up to the other.
const RELEASE_INTERVAL: Duration = Duration::from_millis(10);
/// Between two looks lies this many times the processor time of one, so that looking costs little.
const REST_PER_LOOK: u32 = 5;

/// The thread's other end; it ends when this is dropped.
pub(crate) struct Watch {
    shared: Arc<Shared>,
    thread: Option<JoinHandle<()>>,
    /// Keeps the descriptor through which the thread tells.
    told: Option<Box<dyn Send>>,
}

#[derive(Debug)]
struct Shared {
    wake: EventFd,
    /// How often somebody asked for a fresh look.
    asked: AtomicU64,
    ended: AtomicBool,
}

impl Watch {
    /// Begins to tell who uses the device, at once and after each change.
    ///
    /// A device that is `new` counts as unused until somebody opens it, or a request comes: hundreds of them are made at a
    /// time, and each look goes through all processes.
    pub fn start<A: Send + 'static>(
        node: Node,
        new: bool,
        notes: &Sender<Notification<A>>,
    ) -> io::Result<Self> {
        let wake = EventFd::new()?;
        let shared = Arc::new(Shared { wake, asked: AtomicU64::new(0), ended: AtomicBool::new(false) });
        let (of_thread, sender) = (Arc::clone(&shared), notes.clone());
        let thread = std::thread::Builder::new().name("users".into()).spawn(move || {
            // A look can wait for the end of an unmount, and so for the engine.
            let keep = [sender.event_fd().as_raw_fd(), of_thread.wake.as_fd().as_raw_fd()];
            let tell = |usage| sender.send(Notification::Used(usage));
            let result = sys::isolate_descriptors(&keep)
                .and_then(|()| Watcher::new(&of_thread, &node)?.run(new, &tell));
            if let Err(error) = result {
                let node = node.path.display();
                tracing::error!(%node, %error, "Cannot track the users of the device; assuming it is in use.");
                tell(Usage { users: vec![User::Unknown], asked: u64::MAX });
            }
        })?;
        Ok(Self { shared, thread: Some(thread), told: Some(Box::new(notes.clone())) })
    }

    /// Asks for a fresh look; [`Usage::asked`] of the answer is at least the number given back.
    pub fn look(&self) -> u64 {
        let number = self.shared.asked.fetch_add(1, Ordering::SeqCst) + 1;
        self.shared.wake.signal();
        number
    }
}

impl Drop for Watch {
    fn drop(&mut self) {
        self.shared.ended.store(true, Ordering::SeqCst);
        self.shared.wake.signal();
        let (shared, thread, told) = (Arc::clone(&self.shared), self.thread.take(), self.told.take());
        // The thread has a descriptor table of its own: what it drops last would stay open in ours. It may still wait for
        // the engine, so the engine does not wait for it.
        let waits = std::thread::Builder::new().name("users-end".into()).spawn(move || {
            let _ = thread.map(JoinHandle::join);
            drop((shared, told));
        });
        if let Err(error) = waits {
            tracing::warn!(%error, "Cannot start a thread; leaking two file descriptors.");
        }
    }
}

/// What the calling thread has used. Its waits for a busy processor are not in it: who waits for the device to be released
/// would wait for a multiple of them.
fn processor_time() -> io::Result<Duration> {
    Ok(clock_gettime(ClockId::CLOCK_THREAD_CPUTIME_ID)?.into())
}

/// The mount namespace of a process.
fn namespace(pid: impl std::fmt::Display) -> Option<PathBuf> {
    std::fs::read_link(format!("/proc/{pid}/ns/mnt")).ok()
}

struct Watcher<'a> {
    shared: &'a Shared,
    node: &'a Node,
    /// None if the system gives no more of them: then openers are found by their first request.
    opens: Option<Inotify>,
    /// The mount table that shows the device, and a process that has it.
    mounts: Option<(u32, File)>,
    /// How long to wait for somebody who cannot be seen.
    patience: Duration,
}

impl<'a> Watcher<'a> {
    fn new(shared: &'a Shared, node: &'a Node) -> io::Result<Self> {
        let opens = match Inotify::init(InitFlags::IN_CLOEXEC | InitFlags::IN_NONBLOCK) {
            Err(Errno::EMFILE) => {
                let node = node.path.display();
                tracing::warn!(%node,
                    "Cannot watch the device with inotify; polling for opens and closes once a second \
                     instead. Raise the sysctl fs.inotify.max_user_instances above the number of volumes.");
                None
            }
            opens => Some(opens?),
        };
        Ok(Self { shared, node, opens, mounts: None, patience: RELEASE_INTERVAL })
    }

    fn run(mut self, mut new: bool, tell: &impl Fn(Usage)) -> io::Result<()> {
        let mut told: Option<Usage> = None;
        let mut previous = Vec::new();
        while !self.shared.ended.load(Ordering::SeqCst) {
            if self.node.is_leaving() {
                // When a node shuts down, the threads of all its devices wait here.
                std::thread::sleep(self.patience);
                self.patience = POLL_INTERVAL.min(self.patience * 2);
                continue;
            }
            let asked = self.shared.asked.load(Ordering::SeqCst);
            let opened = self.follow_node();
            if opened {
                // Who is refused and opens it again may look the same.
                told = None;
            }
            let unused = std::mem::take(&mut new) && !opened && asked == 0;
            let began = processor_time()?;
            let mut users = if unused { Vec::new() } else { self.node.some_users(&previous)? };
            previous.clone_from(&users);
            let cost = processor_time()?.saturating_sub(began);
            // That may wait for the end of an unmount.
            if users.is_empty() && !unused && !self.node.is_released() {
                // The I/O may be that of a process which opened the device during the search, and any mount(8) would be blamed.
                users = self.node.some_users(&[])?;
                if users.is_empty() {
                    users.push(crate::users::unlisted_user()?);
                }
            }
            if self.follow_mounts(&users) {
                // A mount that went before its table was followed would be missed.
                continue;
            }
            self.node.looked_at(&users);
            let usage = Usage { users, asked };
            if told.as_ref() != Some(&usage) {
                tell(usage.clone());
            }
            let rested = Instant::now() + cost * REST_PER_LOOK;
            self.wait(&usage)?;
            std::thread::sleep(rested.saturating_duration_since(Instant::now()));
            told = Some(usage);
        }
        Ok(())
    }

    /// Takes the events that are waiting: they belong to the look that begins. True if somebody opened the node.
    fn follow_node(&self) -> bool {
        let Some(opens) = &self.opens else { return false };
        let mut opened = false;
        while let Ok(events) = opens.read_events()
            && !events.is_empty()
        {
            opened |= events.iter().any(|event| event.mask.contains(AddWatchFlags::IN_OPEN));
        }
        // It may have been made anew; without a node nobody can open it.
        let flags = AddWatchFlags::IN_OPEN | AddWatchFlags::IN_CLOSE | AddWatchFlags::IN_DELETE_SELF;
        let _ = opens.add_watch(&self.node.path, flags);
        opened
    }

    /// Follows the mount table that shows the device; true if that began now.
    ///
    /// A table that is open keeps its mount namespace, and all that is mounted there. So only that of the engine's own
    /// namespace is: a container that ends without unmounting would leave the device in use for ever.
    fn follow_mounts(&mut self, users: &[User]) -> bool {
        let own = namespace("self");
        let pid = users.iter().find_map(|user| match user {
            User::Mount { pid, .. } if own.is_some() && namespace(pid) == own => Some(*pid),
            _ => None,
        });
        if pid == self.mounts.as_ref().map(|(pid, _)| *pid) {
            return false;
        }
        self.mounts = pid.and_then(|pid| Some((pid, File::open(format!("/proc/{pid}/mountinfo")).ok()?)));
        self.mounts.is_some()
    }

    /// Waits until something about the users may have changed.
    fn wait(&mut self, usage: &Usage) -> io::Result<()> {
        let unseen = matches!(usage.users[..], [User::Mounting { .. } | User::Unknown]);
        self.patience = if unseen { POLL_INTERVAL.min(self.patience * 2) } else { RELEASE_INTERVAL };
        let announced = |user: &User| match user {
            User::Mount { .. } => self.mounts.is_some(),
            User::Open { path, .. } => self.opens.is_some() && *path == self.node.path,
            User::Swap
            | User::Holder { .. }
            | User::Target { .. }
            | User::Mounting { .. }
            | User::Unknown => false,
        };
        let interval = match usage.users.as_slice() {
            [] => None,
            _ if unseen => Some(self.patience),
            // Otherwise a probe would stay listed for as long as any other user does.
            users if users.iter().any(|user| matches!(user, User::Open { .. }) && !announced(user)) => {
                Some(POLL_INTERVAL)
            }
            users if users.iter().any(announced) => None,
            _ => Some(POLL_INTERVAL),
        };
        if self.shared.asked.load(Ordering::SeqCst) != usage.asked {
            return Ok(());
        }
        let wake = (self.shared.wake.as_fd(), libc::POLLIN);
        // What is not there is not waited for.
        let opens = self.opens.as_ref().map_or((self.shared.wake.as_fd(), 0), |o| (o.as_fd(), libc::POLLIN));
        match &self.mounts {
            Some((_, table)) => sys::poll([wake, opens, (table.as_fd(), libc::POLLPRI)], interval).map(drop),
            None => sys::poll([wake, opens], interval).map(drop),
        }?;
        self.shared.wake.clear();
        Ok(())
    }
}
