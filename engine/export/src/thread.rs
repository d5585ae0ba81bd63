//! The thread that carries the requests of a device.

use crate::sys;
use std::io;
use std::sync::mpsc;

/// Tells when the thread has finished its work.
#[derive(Debug)]
pub(crate) struct DeviceThread(mpsc::Receiver<()>);

impl DeviceThread {
    pub fn spawn(name: &'static str, work: impl FnOnce() + Send + 'static) -> io::Result<Self> {
        let (running, ended) = mpsc::channel();
        std::thread::Builder::new().name(name.into()).spawn(move || {
            if let Err(error) = sys::set_io_flusher() {
                tracing::warn!(%error,
                    "The {name} thread may deadlock on its device under memory pressure; run the engine with \
                     CAP_SYS_RESOURCE.");
            }
            work();
            drop(running);
        })?;
        Ok(Self(ended))
    }

    /// Waits until the work has returned. A join would also wait for the thread's reads of a disk that hangs.
    pub fn wait(self) {
        let _ = self.0.recv();
    }
}
