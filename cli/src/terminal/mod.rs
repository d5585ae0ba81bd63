//! The standard streams of this process, as the [`Ui`] of all commands.

mod picture;
mod progress;

use std::io::{self, BufRead, ErrorKind, IsTerminal, Read, Write};
use std::sync::atomic::{AtomicBool, Ordering};

use palisade_ui::Ui;
use palisade_ui::progress::{Display, Look};

const ANSWER_BYTES_MAX: u64 = 64 << 10;

pub struct Terminal {
    has_failed: AtomicBool,
}

pub static TERMINAL: Terminal = Terminal { has_failed: AtomicBool::new(false) };

impl Terminal {
    /// Whether a write to standard output has failed for a reason other than a closed pipe.
    pub fn has_failed(&self) -> bool {
        self.has_failed.load(Ordering::Relaxed)
    }
}

impl Ui for Terminal {
    fn print(&self, text: &str) -> bool {
        let mut out = io::stdout().lock();
        let Err(error) = out.write_all(text.as_bytes()).and_then(|()| out.flush()) else { return true };
        if error.kind() != ErrorKind::BrokenPipe && !self.has_failed.swap(true, Ordering::Relaxed) {
            self.print_message(&format!("palisade: cannot write to standard output: {error}\n"));
        }
        false
    }

    fn print_message(&self, text: &str) {
        let _ = io::stderr().write_all(text.as_bytes());
    }

    fn is_interactive(&self) -> bool {
        io::stdin().is_terminal()
    }

    fn ask(&self, prompt: &str) -> io::Result<String> {
        self.print_message(prompt);
        let mut line = Vec::new();
        io::stdin().lock().take(ANSWER_BYTES_MAX).read_until(b'\n', &mut line)?;
        String::from_utf8(line).map_err(io::Error::other)
    }

    fn input(&self, bytes_max: u64) -> io::Result<Vec<u8>> {
        let mut bytes = Vec::new();
        io::stdin().take(bytes_max).read_to_end(&mut bytes).map(|_| bytes)
    }

    fn columns(&self) -> Option<usize> {
        terminal_size::terminal_size_of(io::stdout()).map(|(width, _)| width.0.into())
    }

    fn progress(&self, look: Look, also_in_log: bool) -> Option<Box<dyn Display>> {
        progress::start(look, also_in_log)
    }
}
