//! Runs a blocking call on one of the ring's threads, and continues in the loop with its result.

use crate::engine::{Engine, Token};
use crate::ring::Op;
use std::fmt;
use std::sync::mpsc;

/// What the loop runs when an offloaded call has returned.
pub struct Callback(pub(crate) Box<dyn FnOnce(&mut Engine)>);

impl fmt::Debug for Callback {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Callback")
    }
}

impl Engine {
    /// `then` runs exactly once. An error is the text for the administrator.
    pub(crate) fn offload<T: Send + 'static>(
        &mut self,
        work: impl FnOnce() -> Result<T, String> + Send + 'static,
        then: impl FnOnce(&mut Self, Result<T, String>) + 'static,
    ) {
        let (sender, receiver) = mpsc::channel();
        let call = Op::call(move || {
            // The receiver lives as long as the ring.
            let _ = sender.send(work());
            Ok(0)
        });
        let callback = move |engine: &mut Self| {
            then(engine, receiver.try_recv().unwrap_or_else(|_| Err("cannot start a thread".into())));
        };
        self.ring.push(Token::Offloaded(Callback(Box::new(callback))), call);
    }
}
