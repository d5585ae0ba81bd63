//! Draws the progress of long work: how far it is, how fast, and how long it will take.
//!
//! Lines go to standard error, and only to a terminal in whose foreground this process is: no script reads them. Work that
//! ends within a second shows nothing. A log gets one line a minute.

use std::io::{IsTerminal, Write};
use std::os::fd::AsFd;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use indicatif::{ProgressBar, ProgressDrawTarget, ProgressStyle};
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use nix::sys::eventfd::{EfdFlags, EventFd};
use nix::sys::signal::{SigSet, SigmaskHow, Signal, raise};
use nix::sys::signalfd::{SfdFlags, SignalFd};
use nix::unistd::{getpgrp, getpid, gettid, tcgetpgrp};
use palisade_ui::progress::{Display, Look, Work};

use super::picture::{Picture, Size};

/// What ends sooner shows nothing.
const DISPLAY_DELAY: Duration = Duration::from_secs(1);
/// Between two looks at the work.
const REFRESH_MS: u16 = 500;
/// Between two lines in a log.
const LOG_INTERVAL: Duration = Duration::from_secs(60);
/// What ends this process, and must not leave half a picture on the terminal.
const ENDS: [Signal; 4] = [Signal::SIGINT, Signal::SIGTERM, Signal::SIGHUP, Signal::SIGQUIT];

/// Whether something is shown already: inside of long work nothing else shows itself.
static IS_SHOWN: AtomicBool = AtomicBool::new(false);

struct Shown {
    screen: Arc<Mutex<Screen>>,
    over: Arc<EventFd>,
    /// The signals that were blocked before.
    mask: SigSet,
}

/// Starts to show what `look` finds, if there is a place for that.
pub fn start(look: Look, also_in_log: bool) -> Option<Box<dyn Display>> {
    let is_terminal = std::io::stderr().is_terminal();
    // Editors and simple consoles cannot take a line back.
    let is_simple = std::env::var("TERM").is_ok_and(|term| term == "dumb");
    let has_place = if is_terminal { !is_simple } else { also_in_log };
    // Parallel work also prints in parallel, and would write among the lines.
    if !has_place || gettid() != getpid() || IS_SHOWN.swap(true, Ordering::AcqRel) {
        return None;
    }
    // Without threads or descriptors the work is done all the same.
    let shown = Shown::start(look, is_terminal).inspect_err(|_| IS_SHOWN.store(false, Ordering::Release));
    Some(Box::new(shown.ok()?))
}

impl Display for Shown {
    fn beside(&self, print: Box<dyn FnOnce() + '_>) {
        let mut screen = locked(&self.screen);
        screen.clear();
        print();
    }
}

impl Shown {
    fn start(look: impl FnMut() -> Vec<Work> + Send + 'static, is_terminal: bool) -> std::io::Result<Self> {
        let ends: SigSet = ENDS.into_iter().collect();
        let signals = SignalFd::with_flags(&ends, SfdFlags::SFD_CLOEXEC | SfdFlags::SFD_NONBLOCK)?;
        let over = Arc::new(EventFd::from_flags(EfdFlags::EFD_CLOEXEC)?);
        let screen = Arc::new(Mutex::new(Screen { is_terminal, is_over: false, bar: None }));
        // The thread inherits the mask, so the signals wait for it. Children of this process begin without one.
        let mask = ends.thread_swap_mask(SigmaskHow::SIG_BLOCK)?;
        let thread = {
            let (screen, over) = (Arc::clone(&screen), Arc::clone(&over));
            std::thread::Builder::new().name("progress".into()).spawn(move || {
                follow(look, &screen, &signals, &over);
            })
        };
        if let Err(e) = thread {
            let _ = mask.thread_set_mask();
            return Err(e);
        }
        Ok(Self { screen, over, mask })
    }
}

impl Drop for Shown {
    fn drop(&mut self) {
        // The thread ends by itself. It may still be asking an engine that does not answer.
        let mut screen = locked(&self.screen);
        screen.clear();
        screen.is_over = true;
        drop(screen);
        let _ = self.over.write(1);
        let _ = self.mask.thread_set_mask();
        IS_SHOWN.store(false, Ordering::Release);
    }
}

/// Looks at the work and draws it, until it is over.
fn follow(mut look: impl FnMut() -> Vec<Work>, screen: &Mutex<Screen>, signals: &SignalFd, over: &EventFd) {
    let began = Instant::now();
    let mut picture = Picture::default();
    let mut told: Option<Instant> = None;
    loop {
        let mut fds =
            [PollFd::new(signals.as_fd(), PollFlags::POLLIN), PollFd::new(over.as_fd(), PollFlags::POLLIN)];
        let _ = poll(&mut fds, PollTimeout::from(REFRESH_MS));
        let [_, is_over] = fds.map(|fd| fd.any().unwrap_or(false));
        while let Ok(Some(signal)) = signals.read_signal() {
            // Who prints beside the lines has cleared them, and may wait for a reader for ever.
            if let Ok(mut screen) = screen.try_lock() {
                screen.clear();
            }
            pass_on(signal.ssi_signo);
        }
        if is_over {
            return;
        }
        picture.learn(look(), Instant::now());
        if began.elapsed() < DISPLAY_DELAY {
            continue;
        }
        let mut screen = locked(screen);
        if screen.is_over {
            return;
        }
        let lines = picture.lines();
        if screen.is_terminal {
            screen.draw(&picture);
        } else if !lines.is_empty() && told.is_none_or(|told| told.elapsed() >= LOG_INTERVAL) {
            told = Some(Instant::now());
            let _ = writeln!(std::io::stderr(), "{}", lines.join("\n"));
        }
    }
}

/// Lets a signal do what it would have done without this module.
fn pass_on(number: u32) {
    let Ok(signal) = Signal::try_from(i32::try_from(number).unwrap_or_default()) else { return };
    let only: SigSet = std::iter::once(signal).collect();
    let _ = only.thread_unblock();
    let _ = raise(signal);
    let _ = only.thread_block();
}

fn locked(screen: &Mutex<Screen>) -> MutexGuard<'_, Screen> {
    screen.lock().unwrap_or_else(PoisonError::into_inner)
}

/// The lines on the terminal.
struct Screen {
    is_terminal: bool,
    /// Nothing is drawn any more.
    is_over: bool,
    /// What is drawn; the library knows how many lines that takes.
    bar: Option<ProgressBar>,
}

impl Screen {
    fn draw(&mut self, picture: &Picture) {
        if !is_in_foreground() {
            // The terminal is somebody else's, and so is the place of the old lines.
            if let Some(bar) = self.bar.take() {
                bar.set_draw_target(ProgressDrawTarget::hidden());
            }
            return;
        }
        let text = picture.text(Size::of_terminal());
        if text.is_empty() {
            return self.clear();
        }
        let new = || {
            let bar = ProgressBar::with_draw_target(None, ProgressDrawTarget::stderr());
            bar.set_style(
                ProgressStyle::with_template("{msg}").unwrap_or_else(|_| ProgressStyle::default_bar()),
            );
            bar
        };
        self.bar.get_or_insert_with(new).set_message(text);
        // What is typed is echoed where the cursor is. At the end of a full line it would push the lines up.
        let _ = std::io::stderr().write_all(b"\r");
    }

    fn clear(&mut self) {
        if let Some(bar) = self.bar.take() {
            bar.finish_and_clear();
        }
    }
}

/// Whether this process may draw: the shell has not put it into the background.
fn is_in_foreground() -> bool {
    // A terminal that does not control this process has no jobs.
    tcgetpgrp(std::io::stderr()).map_or(true, |group| group == getpgrp())
}
