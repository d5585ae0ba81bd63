//! Follows the membership over one connection. Each new connection costs Corosync megabytes of shared memory to set up.

use std::cell::Cell;
use std::ffi::c_int;
use std::sync::mpsc::{self, Receiver, Sender};
use std::time::Duration;

use super::{Api, LIBRARY, OK, load, open};

/// `CS_ERR_TIMEOUT` and `CS_ERR_TRY_AGAIN`.
const BUSY: [c_int; 2] = [5, 6];
/// `CS_TRACK_CHANGES`, which also reports the present ring.
const TRACK_CHANGES: u32 = 2;
/// `CS_DISPATCH_ALL`, which does not block.
const DISPATCH_ALL: u32 = 2;

type WithFlag = unsafe extern "C" fn(u64, u32) -> c_int;

/// `quorum_callbacks_t` has this one member.
static CALLBACKS: extern "C" fn(u64, u32, u64, u32, *mut u32) = notified;

thread_local! {
/// The sequence number and the size of the last ring.
static RING: Cell<(u64, u32)> = const { Cell::new((0, 0)) };
}

extern "C" fn notified(_handle: u64, _quorate: u32, ring: u64, nodes: u32, _ids: *mut u32) {
    RING.set((ring, nodes));
}

/// What the local Corosync reports.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Membership {
    /// Its partition has quorum.
    Quorate {
        /// Changes whenever the ring is formed again, also with the same nodes.
        ring: u64,
        /// How many are in it.
        nodes: u32,
    },
    /// It has none.
    Inquorate,
    /// Corosync hangs, or is forming a ring.
    Silent,
    /// Corosync does not run.
    Stopped,
}

/// A thread that talks to Corosync, because a call of the library cannot be given up.
#[derive(Debug)]
pub struct Watch {
    questions: Sender<()>,
    answers: Receiver<Membership>,
    is_waiting: bool,
}

impl Watch {
    /// `None` if the library is missing, or no thread can be started.
    #[must_use]
    pub fn start() -> Option<Self> {
        let (library, api) = (open(LIBRARY)?, load(LIBRARY)?);
        // SAFETY: both functions have this type in corosync/quorum.h.
        let function = |name: &[u8]| unsafe { library.get::<WithFlag>(name).ok().map(|found| *found) };
        let mut connection = Connection {
            api,
            track: function(b"quorum_trackstart\0")?,
            dispatch: function(b"quorum_dispatch\0")?,
            handle: None,
        };
        let ((questions, asked), (sender, answers)) = (mpsc::channel(), mpsc::channel());
        std::thread::Builder::new()
            .spawn(move || asked.iter().all(|()| sender.send(connection.read()).is_ok()))
            .ok()?;
        Some(Self { questions, answers, is_waiting: false })
    }

    /// Asks Corosync, and reconnects if it was restarted.
    pub fn read(&mut self, timeout: Duration) -> Membership {
        if !self.is_waiting {
            // The thread outlives this sender.
            let _ = self.questions.send(());
        }
        let answer = self.answers.recv_timeout(timeout);
        self.is_waiting = answer.is_err();
        answer.unwrap_or(Membership::Silent)
    }
}

struct Connection {
    api: Api,
    track: WithFlag,
    dispatch: WithFlag,
    handle: Option<u64>,
}

impl Connection {
    fn read(&mut self) -> Membership {
        self.ask().unwrap_or_else(|code| {
            if let Some(handle) = self.handle.take() {
                // SAFETY: the handle is open, and not used afterwards.
                unsafe { (self.api.finalize)(handle) };
            }
            if BUSY.contains(&code) { Membership::Silent } else { Membership::Stopped }
        })
    }

    fn ask(&mut self) -> Result<Membership, c_int> {
        let check = |code| if code == OK { Ok(()) } else { Err(code) };
        let (mut handle, mut kind, mut quorate) = (self.handle.unwrap_or(0), 0, 0);
        // SAFETY: the results outlive the calls, the callback is static, and the handle is open once it is stored.
        unsafe {
            if self.handle.is_none() {
                check((self.api.initialize)(&raw mut handle, (&raw const CALLBACKS).cast(), &raw mut kind))?;
                self.handle = Some(handle);
                check((self.track)(handle, TRACK_CHANGES))?;
            }
            check((self.api.get_quorate)(handle, &raw mut quorate))?;
            check((self.dispatch)(handle, DISPATCH_ALL))?;
        }
        let (ring, nodes) = RING.get();
        Ok(if quorate == 0 { Membership::Inquorate } else { Membership::Quorate { ring, nodes } })
    }
}
