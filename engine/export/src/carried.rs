//! What all device backends have in common: the engine's side of attach, resize and detach, each run on
//! a thread of its own, one at a time.

use crate::bypass::Reader;
use crate::channel::{Receiver, Sender, channel};
use crate::fuse::Fuse;
use crate::guard::Guard;
use crate::kernel_nbd::Nbd;
use crate::node::{Node, remove_dead, system};
use crate::ublk::Ublk;
use crate::watch::Watch;
use crate::{
    BackendKind, BlockRequest, BufferPool, Bypass, DeviceError, DeviceEvent, DeviceExport, DeviceParams,
    Orphan, Pages, Reply, RingCommand, Usage, User, sys,
};
use std::io;
use std::os::fd::{AsRawFd, BorrowedFd, OwnedFd, RawFd};
use std::sync::{Arc, mpsc};

/// A device backend without a device yet; payloads come from `pool`.
///
/// Dropping it while attached fails all I/O of the device, as the engine's death would.
///
/// # Errors
/// When the process has no descriptor left.
pub fn open_device(kind: BackendKind, pool: BufferPool) -> io::Result<Box<dyn DeviceExport>> {
    Ok(match kind {
        BackendKind::Ublk => Box::new(Carried::<Ublk>::new(pool)?),
        BackendKind::KernelNbd => Box::new(Carried::<Nbd>::new(pool)?),
        BackendKind::FuseLoop => Box::new(Carried::<Fuse>::new(pool)?),
    })
}

/// From a backend's threads to the engine's loop.
#[derive(Debug)]
pub(crate) enum Notification<A> {
    Request(BlockRequest),
    /// Perhaps the kernel let go of the device.
    Released,
    /// The data path has answered all that it has read from this socket, and reads no more.
    Drained(OwnedFd),
    /// The data path ended.
    Gone(String),
    /// The device of a data path that ended for this reason is disconnected.
    Disconnected(String),
    /// The requests for which a job was waiting have failed.
    Abandoned,
    /// The kernel gives the device of a dead engine, or not.
    Reclaimed(Result<(), DeviceError>),
    /// The data path runs, or not.
    Started(Result<(), DeviceError>),
    Attached(Result<A, DeviceError>),
    Resized(Result<(), DeviceError>),
    Detached(Result<(), DeviceError>),
    Used(Usage),
    /// Not from a thread: an operation that ended before it began.
    Refused(DeviceEvent),
}

/// Work for a thread of its own, and the descriptors it needs there.
pub(crate) struct Work<R> {
    pub keep: Vec<RawFd>,
    pub run: Box<dyn FnOnce() -> Result<R, DeviceError> + Send>,
}

/// The running data path between a kernel device and the engine.
pub(crate) trait Carrier: Send + Sized + 'static {
    const KIND: BackendKind;
    /// When the data path ends, the requests in flight wait until the device is [abandoned](Attachment::abandon).
    const HANGS_WHEN_LOST: bool = false;
    type Attachment: Attachment;

    /// Starts the data path; its thread gives requests to `reader`. May wait, but not for the engine.
    fn start(
        params: &DeviceParams,
        pool: &BufferPool,
        reader: Reader<Self::Attachment>,
    ) -> Result<Self, DeviceError>;

    /// Makes the kernel give the device of a dead engine to the next data path; may wait.
    fn reclaim(_orphan: &Orphan) -> Result<(), DeviceError> {
        Ok(())
    }

    /// Takes from the kernel what a dead process left for this minor.
    fn clean_up(params: &DeviceParams);

    /// Binds a kernel device, or the orphan, to the data path and makes the node.
    fn attach(&self, params: &DeviceParams) -> Work<Self::Attachment>;

    /// The kernel device is bound.
    fn attached(&mut self, _attachment: &Self::Attachment) {}

    fn guard(&self) -> Option<&Guard> {
        None
    }

    /// See [`DeviceExport::outlives`].
    fn outlives(&self) -> bool {
        self.guard().is_some_and(Guard::is_alive)
    }

    /// See [`DeviceExport::drain`].
    fn drain(&mut self) -> bool {
        true
    }

    /// See [`Notification::Drained`].
    fn drained(&mut self, _attachment: &Self::Attachment, _socket: OwnedFd) {}

    /// Gives the data path and the kernel device another size.
    fn resize(&self, attachment: &Self::Attachment, size: u64) -> Work<()>;

    /// Gives the kernel device, which has that size, another logical block size unless it is in use.
    fn set_block(&self, attachment: &Self::Attachment, size: u64, block: u32) -> Work<()>;

    fn complete(&mut self, id: u64, reply: Reply);

    /// See [`DeviceExport::flush`].
    fn flush(&mut self) {}

    /// The memory of whoever waits for a read, if a disk can fill it.
    fn pages(&mut self, _id: u64) -> Option<Arc<Pages>> {
        None
    }

    /// What the engine's ring is to do next for a data path without a thread.
    fn next_command(&mut self) -> Option<RingCommand> {
        None
    }

    /// Such a command has ended.
    fn command_ended(&mut self, _tag: u16, _result: i32) -> Option<BlockRequest> {
        None
    }

    /// The kernel has let go of a data path without a thread.
    fn is_gone(&self) -> bool {
        false
    }

    /// Ends the data path: whatever waits in the kernel fails, now or soon. What is given back has to go on for that
    /// until the device is gone.
    fn stop(self) -> Option<Self>;
}

/// A kernel device with our node on it.
pub(crate) trait Attachment: Clone + Send + 'static {
    fn node(&self) -> &Node;

    /// The kernel device is still bound to our data path.
    fn is_bound(&self) -> bool;

    /// Takes the device away unless it is in use; may wait for the engine.
    fn take_away(&self) -> Result<(), DeviceError>;

    /// Takes the device away after the data path has ended.
    fn abandon(&self) -> Result<(), DeviceError>;
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Job {
    Attach,
    Resize,
    Detach,
}

/// The engine's side of one device.
struct Carried<C: Carrier> {
    pool: BufferPool,
    bypass: Arc<Bypass>,
    sender: Sender<Notification<C::Attachment>>,
    notes: Receiver<Notification<C::Attachment>>,
    params: Option<DeviceParams>,
    carrier: Option<C>,
    /// Brings the data path that is being started.
    starting: Option<mpsc::Receiver<C>>,
    /// The requests that it has passed on meanwhile, as that of an orphan does. Their replies would have nowhere to go.
    early: Vec<BlockRequest>,
    /// A data path that has ended and goes on failing requests.
    ending: Option<C>,
    attachment: Option<C::Attachment>,
    /// There while attached.
    watch: Option<Watch>,
    job: Option<Job>,
    /// A forced detach waits for the running operation to fail.
    force: bool,
}

impl<C: Carrier> Carried<C> {
    fn new(pool: BufferPool) -> io::Result<Self> {
        let (sender, notes) = channel()?;
        Ok(Self {
            pool,
            bypass: Arc::default(),
            sender,
            notes,
            params: None,
            carrier: None,
            starting: None,
            early: Vec::new(),
            ending: None,
            attachment: None,
            watch: None,
            job: None,
            force: false,
        })
    }

    fn refuse(&self, event: DeviceEvent) {
        self.sender.send(Notification::Refused(event));
    }

    /// Starts a job, which excludes others until it has finished.
    fn run<R: 'static>(
        &mut self,
        job: Job,
        work: Work<R>,
        note: impl Fn(Result<R, DeviceError>) -> Notification<C::Attachment> + Clone + Send + 'static,
    ) {
        self.job = Some(job);
        self.spawn(work, note);
    }

    /// Runs something that may wait for the device on a thread of its own, which holds no descriptor
    /// that the device needs (see [`sys::isolate_descriptors`]).
    fn spawn<R: 'static>(
        &self,
        work: Work<R>,
        note: impl Fn(Result<R, DeviceError>) -> Notification<C::Attachment> + Clone + Send + 'static,
    ) {
        let (sender, finished) = (self.sender.clone(), note.clone());
        let Work { mut keep, run } = work;
        keep.push(sender.event_fd().as_raw_fd());
        let fail = system("preparing a thread for the device", "raise the process's resource limits");
        let spawned = std::thread::Builder::new().name("device".into()).spawn(move || {
            let result = match sys::isolate_descriptors(&keep) {
                Ok(()) => run(),
                Err(error) => Err(fail(error)),
            };
            sender.send(finished(result));
        });
        if let Err(error) = spawned {
            let fail = system("starting a thread for the device", "raise the process's resource limits");
            self.sender.send(note(Err(fail(error))));
        }
    }

    /// Begins a change of the device that ends as a resize does.
    fn change(
        &mut self,
        change: impl FnOnce(&mut DeviceParams),
        work: impl FnOnce(&C, &C::Attachment, u64) -> Work<()>,
    ) {
        let (Some(carrier), Some(attachment), Some(params), None) =
            (&self.carrier, &self.attachment, &mut self.params, self.job)
        else {
            let error = DeviceError::Busy("it is not attached, or another operation is in progress");
            return self.refuse(DeviceEvent::Resized(Err(error)));
        };
        let mut wanted = params.clone();
        change(&mut wanted);
        if let Err(error) = wanted.check() {
            return self.refuse(DeviceEvent::Resized(Err(error)));
        }
        let work = work(carrier, attachment, wanted.size);
        *params = wanted;
        self.run(Job::Resize, work, Notification::Resized);
    }

    /// Starts the data path, on a thread: the kernel's driver may take its time, or never answer. The descriptors are for
    /// the engine, so the thread shares its table.
    fn begin_start(&mut self) {
        let Some(params) = self.params.clone() else { return };
        if let Err(error) = params.check() {
            return self.refuse(DeviceEvent::Attached(Err(error)));
        }
        let (started, starting) = mpsc::channel();
        let (pool, sender) = (self.pool.clone(), self.sender.clone());
        let reader = Reader::new(sender.clone(), Arc::clone(&self.bypass), pool.clone());
        let spawned = std::thread::Builder::new().name("device-start".into()).spawn(move || {
            let result = C::start(&params, &pool, reader).map(|carrier| {
                // Nobody waits for it any more.
                if let Err(mpsc::SendError(carrier)) = started.send(carrier) {
                    drop(carrier.stop());
                }
            });
            sender.send(Notification::Started(result));
        });
        self.early.clear();
        (self.starting, self.job) = (Some(starting), Some(Job::Attach));
        if let Err(error) = spawned {
            let fail = system("starting a thread for the device", "raise the process's resource limits");
            self.sender.send(Notification::Started(Err(fail(error))));
        }
    }

    /// Gives the data path that has been started a kernel device.
    fn begin_attach(&mut self) {
        let carrier = self.starting.take().and_then(|starting| starting.try_recv().ok());
        let (Some(params), Some(carrier)) = (&self.params, carrier) else { return };
        let work = carrier.attach(params);
        self.carrier = Some(carrier);
        self.early.drain(..).for_each(|request| self.sender.send(Notification::Request(request)));
        self.run(Job::Attach, work, Notification::Attached);
        if self.force {
            self.stop();
        }
    }

    fn stop(&mut self) {
        self.watch = None;
        self.bypass.revoke();
        if let Some(carrier) = self.carrier.take() {
            self.ending = carrier.stop();
        }
    }

    /// Takes the device from the kernel after the data path has ended.
    fn begin_forced(&mut self) {
        let attachment = self.attachment.clone();
        let run = Box::new(move || attachment.map_or(Ok(()), |attachment| attachment.abandon()));
        self.run(Job::Detach, Work { keep: Vec::new(), run }, Notification::Detached);
    }

    fn after_job(&mut self) {
        self.job = None;
        if std::mem::take(&mut self.force) {
            self.begin_forced();
        }
    }

    fn on_note(&mut self, note: Notification<C::Attachment>) -> Option<DeviceEvent> {
        match note {
            Notification::Request(request) if self.starting.is_some() => {
                self.early.push(request);
                None
            }
            Notification::Request(request) => Some(DeviceEvent::Request(request)),
            Notification::Refused(event) => Some(event),
            Notification::Reclaimed(Ok(())) => {
                self.begin_start();
                None
            }
            Notification::Started(Ok(())) => {
                self.begin_attach();
                None
            }
            Notification::Reclaimed(Err(error)) | Notification::Started(Err(error)) => {
                let told = !self.force;
                self.after_job();
                told.then_some(DeviceEvent::Attached(Err(error)))
            }
            Notification::Attached(result) => {
                // Who wants it gone hears of that alone.
                let told = !self.force;
                let result = result.map(|attachment| self.attachment = Some(attachment));
                match (&result, &mut self.carrier) {
                    (Ok(()), Some(carrier)) => {
                        self.attachment.iter().for_each(|attachment| carrier.attached(attachment));
                        self.follow_users();
                    }
                    _ => self.stop(),
                }
                self.after_job();
                told.then_some(DeviceEvent::Attached(result))
            }
            // Of a device that is gone.
            Notification::Used(_) if self.watch.is_none() => None,
            Notification::Used(usage) => Some(DeviceEvent::Used(usage)),
            Notification::Resized(result) => {
                self.after_job();
                Some(DeviceEvent::Resized(result))
            }
            Notification::Detached(Err(error)) if self.force => {
                // The unforced attempt failed, as it should.
                tracing::debug!(%error, "Detach superseded by a forced detach.");
                self.after_job();
                None
            }
            Notification::Detached(result) => {
                self.job = None;
                self.force = false;
                // Without a data path the device cannot be "as before".
                if result.is_ok() || self.carrier.is_none() {
                    self.stop();
                    self.attachment = None;
                }
                Some(DeviceEvent::Detached(result))
            }
            // A descriptor of a failed attach looks the same.
            Notification::Released if self.attachment.as_ref().is_some_and(Attachment::is_bound) => None,
            Notification::Released => self.on_lost("the kernel released the device".into()),
            Notification::Drained(socket) => {
                self.carrier.as_mut()?.drained(self.attachment.as_ref()?, socket);
                None
            }
            Notification::Abandoned => None,
            Notification::Gone(reason) => self.on_lost(reason),
            Notification::Disconnected(reason) => Some(DeviceEvent::Lost(reason)),
        }
    }

    fn follow_users(&mut self) {
        let Some(attachment) = &self.attachment else { return };
        let new = self.params.as_ref().is_some_and(|params| params.orphan.is_none());
        match Watch::start(attachment.node().clone(), new, &self.sender) {
            Ok(watch) => self.watch = Some(watch),
            Err(error) => {
                let node = attachment.node().path.display();
                tracing::error!(%node, %error, "Cannot track the users of the device; assuming it is in use.");
            }
        }
    }

    /// The kernel let go of the device although nobody asked us.
    fn on_lost(&mut self, reason: String) -> Option<DeviceEvent> {
        let (Some(_), Some(attachment)) = (&self.carrier, &self.attachment) else { return None };
        if self.job == Some(Job::Detach) {
            return None;
        }
        attachment.node().remove();
        let attachment = self.attachment.take()?;
        self.stop();
        if !C::HANGS_WHEN_LOST {
            return Some(DeviceEvent::Lost(reason));
        }
        // Not a job, because a running one may be waiting for those requests. The event comes afterwards, so that this
        // cannot hit the device that replaces the lost one.
        let work = Work { keep: Vec::new(), run: Box::new(move || attachment.abandon()) };
        self.spawn(work, move |result| {
            Notification::Disconnected(match result {
                Ok(()) => {
                    format!("lost the device ({reason}); its users get I/O errors until they reopen it")
                }
                Err(error) => format!("lost the device ({reason}), and its users may hang: {error}"),
            })
        });
        None
    }
}

impl<C: Carrier> DeviceExport for Carried<C> {
    fn kind(&self) -> BackendKind {
        C::KIND
    }

    fn event_fd(&self) -> BorrowedFd<'_> {
        self.notes.event_fd()
    }

    fn next_event(&mut self) -> Option<DeviceEvent> {
        while let Some(note) = self.notes.next() {
            if let Some(event) = self.on_note(note) {
                return Some(event);
            }
        }
        None
    }

    fn complete(&mut self, id: u64, reply: Reply) {
        if let Some(carrier) = &mut self.carrier {
            carrier.complete(id, reply);
        }
    }

    fn pages(&mut self, id: u64) -> Option<Arc<Pages>> {
        self.carrier.as_mut()?.pages(id)
    }

    fn flush(&mut self) {
        self.carrier.iter_mut().for_each(C::flush);
    }

    fn bypass(&self) -> &Bypass {
        &self.bypass
    }

    fn next_command(&mut self) -> Option<RingCommand> {
        self.carrier.as_mut().or(self.ending.as_mut())?.next_command()
    }

    fn command_ended(&mut self, tag: u16, result: i32) -> Option<BlockRequest> {
        let carrier = self.carrier.as_mut().or(self.ending.as_mut())?;
        let request = carrier.command_ended(tag, result);
        if carrier.is_gone() {
            self.sender.send(Notification::Gone("the kernel released the device".into()));
        }
        request
    }

    fn attach(&mut self, params: DeviceParams) {
        if self.carrier.is_some() || self.job.is_some() {
            let error = DeviceError::Busy("it is already attached, or another operation is in progress");
            return self.refuse(DeviceEvent::Attached(Err(error)));
        }
        let orphan = params.orphan.clone();
        self.params = Some(params);
        match orphan {
            Some(orphan) => {
                let run = Box::new(move || C::reclaim(&orphan));
                self.run(Job::Attach, Work { keep: Vec::new(), run }, Notification::Reclaimed);
            }
            None => self.begin_start(),
        }
    }

    fn clean_up(&mut self, params: DeviceParams) {
        if self.carrier.is_some() || self.job.is_some() {
            let error = DeviceError::Busy("it is already attached, or another operation is in progress");
            return self.refuse(DeviceEvent::Detached(Err(error)));
        }
        let run = Box::new(move || {
            // First the name: nobody new finds the dead device.
            remove_dead(&params);
            BackendKind::clean_up(&params);
            Ok(())
        });
        self.run(Job::Detach, Work { keep: Vec::new(), run }, Notification::Detached);
    }

    fn resize(&mut self, size: u64) {
        self.change(|params| params.size = size, |carrier, attachment, _| carrier.resize(attachment, size));
    }

    fn set_block(&mut self, block: u32) {
        self.change(
            |params| params.size -= params.size % u64::from(block.max(1)),
            |carrier, attachment, size| carrier.set_block(attachment, size, block),
        );
    }

    fn in_use(&self) -> io::Result<Vec<User>> {
        self.attachment.as_ref().map_or(Ok(Vec::new()), |attachment| attachment.node().users())
    }

    fn outlives(&self) -> bool {
        self.params.as_ref().is_some_and(DeviceParams::waits)
            && self.carrier.as_ref().is_some_and(C::outlives)
    }

    fn drain(&mut self) -> bool {
        self.job.is_none() && self.carrier.as_mut().is_none_or(C::drain)
    }

    fn leave(&self) {
        self.carrier.iter().filter_map(C::guard).for_each(Guard::leave);
    }

    fn look(&mut self) -> u64 {
        self.bypass.revoke();
        self.watch.as_ref().map_or(0, Watch::look)
    }

    fn detach(&mut self, force: bool) {
        if force && (self.carrier.is_some() || self.job == Some(Job::Attach)) {
            // From here on every wait in the kernel ends with an error, that of a running job too.
            self.stop();
            if self.job.is_some() {
                self.force = true;
                if let Some(attachment) = self.attachment.clone().filter(|_| C::HANGS_WHEN_LOST) {
                    let run = Box::new(move || attachment.abandon());
                    self.spawn(Work { keep: Vec::new(), run }, |_| Notification::Abandoned);
                }
            } else {
                self.begin_forced();
            }
            return;
        }
        if self.job.is_some() {
            let error = DeviceError::Busy("another operation is in progress");
            return self.refuse(DeviceEvent::Detached(Err(error)));
        }
        let (Some(_), Some(attachment)) = (&self.carrier, self.attachment.clone()) else {
            return self.refuse(DeviceEvent::Detached(Ok(())));
        };
        let run = Box::new(move || attachment.take_away());
        self.run(Job::Detach, Work { keep: Vec::new(), run }, Notification::Detached);
    }
}

impl<C: Carrier> Drop for Carried<C> {
    fn drop(&mut self) {
        self.stop();
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;
    use std::time::Duration;

    /// A driver that takes its time and then refuses.
    struct Slow;

    /// The driver hangs while the test holds this.
    static GATE: std::sync::Mutex<()> = std::sync::Mutex::new(());
    /// Set when the driver has passed on its early request.
    static HAS_REQUESTED: std::sync::OnceLock<()> = std::sync::OnceLock::new();

    impl Carrier for Slow {
        const KIND: BackendKind = BackendKind::Ublk;
        type Attachment = NoAttachment;

        fn start(
            _: &DeviceParams,
            _: &BufferPool,
            reader: Reader<NoAttachment>,
        ) -> Result<Self, DeviceError> {
            // The engine must not get a request that it cannot answer.
            reader.notify(Notification::Request(BlockRequest { id: 0, op: crate::Op::Flush }));
            let _ = HAS_REQUESTED.set(());
            drop(GATE.lock());
            Err(DeviceError::Busy("it takes its time"))
        }
        fn clean_up(_: &DeviceParams) {}
        fn attach(&self, _: &DeviceParams) -> Work<NoAttachment> {
            unreachable!()
        }
        fn resize(&self, _: &NoAttachment, _: u64) -> Work<()> {
            unreachable!()
        }
        fn set_block(&self, _: &NoAttachment, _: u64, _: u32) -> Work<()> {
            unreachable!()
        }
        fn complete(&mut self, _: u64, _: Reply) {}
        fn stop(self) -> Option<Self> {
            None
        }
    }

    #[derive(Clone)]
    struct NoAttachment;

    impl Attachment for NoAttachment {
        fn node(&self) -> &Node {
            unreachable!()
        }
        fn is_bound(&self) -> bool {
            false
        }
        fn take_away(&self) -> Result<(), DeviceError> {
            Ok(())
        }
        fn abandon(&self) -> Result<(), DeviceError> {
            Ok(())
        }
    }

    fn event(export: &mut Carried<Slow>) -> DeviceEvent {
        loop {
            if let Some(event) = export.next_event() {
                return event;
            }
            std::thread::sleep(Duration::from_millis(5));
        }
    }

    #[test]
    fn the_engine_does_not_wait_for_a_slow_driver() {
        let mut export = Carried::<Slow>::new(BufferPool::new(0)).unwrap();
        let closed = GATE.lock().unwrap();
        export.attach(DeviceParams::new(0, 4096));
        palisade_testing::Wait::every_ms(Duration::from_secs(60), 5)
            .until("the driver to start", || HAS_REQUESTED.get().is_some());
        assert!(export.next_event().is_none());
        drop(closed);
        assert!(matches!(event(&mut export), DeviceEvent::Attached(Err(DeviceError::Busy(_)))));

        // Who takes the device away meanwhile hears of that alone.
        let closed = GATE.lock().unwrap();
        export.attach(DeviceParams::new(0, 4096));
        export.detach(true);
        drop(closed);
        assert!(matches!(event(&mut export), DeviceEvent::Detached(Ok(()))));
        assert!(export.next_event().is_none());
    }
}
