//! How commands reach their user. They call the functions of this crate, and the program [installs](install) the [`Ui`]
//! behind them. Without one, output is dropped and there is no input.
//!
//! | module | job |
//! | --- | --- |
//! | [`journal`] | copies notices to the output of a job |
//! | [`progress`] | how far long work is |
//! | [`text`] | tables, lists and times |
#![allow(missing_docs, reason = "internal to the program palisade")]
#![deny(clippy::print_stdout, clippy::print_stderr)]

mod errors;
mod failure;
pub mod journal;
pub mod progress;
pub mod text;

use std::io;
use std::sync::OnceLock;

pub use errors::Errors;
pub use failure::{EXIT_USAGE, Failure};
pub use journal::notice;

use progress::{Display, Look};

/// A terminal, or whatever stands in for one. No method may panic on a closed pipe: that would leave a command half done.
pub trait Ui: Sync {
    /// Writes a result. Returns false if nobody reads any more.
    fn print(&self, text: &str) -> bool;
    /// Writes a message that is not part of the result.
    fn print_message(&self, text: &str);
    /// Whether a person can answer questions.
    fn is_interactive(&self) -> bool;
    /// Returns the answer with its line break, or nothing at the end of the input.
    fn ask(&self, prompt: &str) -> io::Result<String>;
    /// Reads the input to its end, or to a limit.
    fn input(&self, bytes_max: u64) -> io::Result<Vec<u8>>;
    /// The width for results, if they have one.
    fn columns(&self) -> Option<usize>;
    /// Starts to show progress.
    fn progress(&self, look: Look, also_in_log: bool) -> Option<Box<dyn Display>>;
}

static UI: OnceLock<&dyn Ui> = OnceLock::new();

/// Only the first call has an effect.
pub fn install(ui: &'static dyn Ui) {
    let _ = UI.set(ui);
}

fn current() -> Option<&'static dyn Ui> {
    UI.get().copied()
}

/// Prints a line of the result.
#[macro_export]
macro_rules! outln {
    () => { $crate::print("\n") };
    ($($arguments:tt)+) => { $crate::print(&(format!($($arguments)+) + "\n")) };
}

/// Prints a message. Unlike a [`notice`], it stays out of the job's output.
#[macro_export]
macro_rules! errln {
    () => { $crate::print_message("\n") };
    ($($arguments:tt)+) => { $crate::print_message(&(format!($($arguments)+) + "\n")) };
}

/// Prints a result. A reader that has gone does not stop the command.
pub fn print(text: &str) {
    let _ = try_print(text);
}

/// See [`Ui::print`].
pub fn try_print(text: &str) -> bool {
    current().is_some_and(|ui| ui.print(text))
}

/// See [`Ui::print_message`].
pub fn print_message(text: &str) {
    current().inspect(|ui| ui.print_message(text));
}

/// See [`Ui::is_interactive`].
pub fn is_interactive() -> bool {
    current().is_some_and(Ui::is_interactive)
}

/// See [`Ui::ask`].
pub fn ask(prompt: &str) -> io::Result<String> {
    current().map_or_else(|| Ok(String::new()), |ui| ui.ask(prompt))
}

/// See [`Ui::input`].
pub fn input(bytes_max: u64) -> io::Result<Vec<u8>> {
    current().map_or_else(|| Ok(Vec::new()), |ui| ui.input(bytes_max))
}

/// The width for results; 80 without a terminal.
pub fn columns() -> usize {
    current().and_then(Ui::columns).unwrap_or(80)
}
