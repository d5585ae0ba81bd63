//! Reports how far long work is. The [`Ui`](crate::Ui) draws it.

mod counter;
pub mod resyncs;

use std::time::Instant;

pub use counter::Counter;

/// Work in progress.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Work {
    /// What it is, as `r0/0 bob`.
    pub about: String,
    /// Bytes that are done, of all.
    pub done: Option<(u64, u64)>,
    /// What is said instead of rate and time left.
    pub says: Option<String>,
}

impl Work {
    /// Work of which so many bytes are done, of all.
    pub fn moves(about: String, done: u64, all: u64) -> Self {
        Self { about, done: Some((done.min(all), all)), says: None }
    }

    /// Work that does not say how far it is.
    pub fn says(about: String, says: String) -> Self {
        Self { about, done: None, says: Some(says) }
    }
}

/// Returns the work in progress. Another thread calls it twice a second.
pub type Look = Box<dyn FnMut() -> Vec<Work> + Send>;

/// Progress that is shown until this is dropped.
pub trait Display: Send + Sync {
    /// Calls `print` while the progress is out of the way.
    fn beside(&self, print: Box<dyn FnOnce() + '_>);
}

/// Shows how far some work is, until this is dropped.
pub struct Progress(Option<Box<dyn Display>>);

impl Progress {
    /// Shows nothing.
    pub const fn hidden() -> Self {
        Self(None)
    }

    /// Shows what `look` finds, if there is a terminal.
    pub fn on_terminal(look: impl FnMut() -> Vec<Work> + Send + 'static) -> Self {
        Self(crate::current().and_then(|ui| ui.progress(Box::new(look), false)))
    }

    /// As [`Self::on_terminal`], and also in a log.
    pub fn anywhere(look: impl FnMut() -> Vec<Work> + Send + 'static) -> Self {
        Self(crate::current().and_then(|ui| ui.progress(Box::new(look), true)))
    }

    /// Shows the elapsed time of work that has no measure of progress.
    pub fn lasting(about: String) -> Self {
        let began = Instant::now();
        Self::on_terminal(move || vec![Work::says(about.clone(), format!("{} s", began.elapsed().as_secs()))])
    }

    /// Calls `print` while the progress is out of the way.
    pub fn beside(&self, print: impl FnOnce()) {
        match &self.0 {
            Some(display) => display.beside(Box::new(print)),
            None => print(),
        }
    }
}
