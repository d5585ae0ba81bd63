//! A thread between the socket of the kernel's NBD client and the engine's loop.
//!
//! While the thread waits, the loop sends small replies itself, which saves a wake-up for each write.

use super::output::{Output, SPLICE_MIN};
use crate::bypass::Reader;
use crate::carried::Notification;
use crate::channel::{Receiver, Sender, channel};
use crate::nbd::{InputBuf, Session};
use crate::thread::DeviceThread;
use crate::{Errno, Reply, sys};
use std::io::{self, Read};
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::net::UnixStream;
use std::sync::{Arc, Mutex, PoisonError, Weak};

/// From the engine's loop to the thread.
#[derive(Debug)]
enum Order {
    Complete(Vec<(u64, Reply)>),
    Size(u64),
    Drain,
    Stop,
}

/// The running thread.
#[derive(Debug)]
pub(super) struct Pump {
    orders: Sender<Order>,
    thread: DeviceThread,
    flow: Weak<Mutex<Flow>>,
    replies: Vec<(u64, Reply)>,
}

impl Pump {
    pub fn start<A: Send + 'static>(
        socket: OwnedFd,
        session: Session,
        mut reader: Reader<A>,
    ) -> io::Result<Self> {
        sys::set_nonblocking(socket.as_fd())?;
        let (orders, inbox) = channel()?;
        let shared = Arc::new(Mutex::new(Flow {
            socket: socket.try_clone()?.into(),
            session,
            output: Output::default(),
            input: None,
            drains: false,
        }));
        let flow = Arc::downgrade(&shared);
        let thread = DeviceThread::spawn("nbd", move || {
            if let Err(error) = run(&shared, socket, &inbox, &mut reader) {
                reader.notify(Notification::Gone(format!("the connection to the kernel has ended: {error}")));
            }
        })?;
        Ok(Self { orders, thread, flow, replies: Vec::new() })
    }

    pub fn complete(&mut self, id: u64, reply: Reply) {
        self.replies.push((id, reply));
    }

    pub fn flush(&mut self) {
        if !self.replies.is_empty() && self.send_directly().is_none() {
            self.orders.send(Order::Complete(std::mem::take(&mut self.replies)));
        }
    }

    /// Returns `None` if that leaves work for the thread.
    fn send_directly(&mut self) -> Option<()> {
        let is_large = |reply: &Reply| matches!(reply, Reply::Data(data) if data.len() >= SPLICE_MIN);
        let flow = self.flow.upgrade().filter(|_| !self.replies.iter().any(|(_, reply)| is_large(reply)))?;
        let mut flow = flow.try_lock().ok().filter(|flow| flow.awaited() == libc::POLLIN && !flow.drains)?;
        self.replies.drain(..).for_each(|(id, reply)| flow.session.complete(id, reply));
        flow.send().ok().filter(|()| flow.output.is_empty())
    }

    pub fn set_size(&self, size: u64) {
        self.orders.send(Order::Size(size));
    }

    /// Leads to [`Notification::Drained`].
    pub fn drain(&self) {
        self.orders.send(Order::Drain);
    }

    /// Ends the thread; what is unanswered gets an I/O error, and the socket is closed.
    pub fn stop(mut self) {
        self.flush();
        self.orders.send(Order::Stop);
        self.thread.wait();
    }
}

/// Runs until it is stopped or drained.
fn run<A>(
    shared: &Mutex<Flow>,
    socket: OwnedFd,
    inbox: &Receiver<Order>,
    reader: &mut Reader<A>,
) -> io::Result<()> {
    let (mut requests, mut is_readable, mut has_orders) = (Vec::new(), false, false);
    loop {
        let mut flow = shared.lock().unwrap_or_else(PoisonError::into_inner);
        while let Some(order) = if has_orders { inbox.next() } else { inbox.try_next() } {
            match order {
                Order::Complete(replies) => {
                    replies.into_iter().for_each(|(id, reply)| flow.session.complete(id, reply));
                }
                Order::Size(size) => flow.session.set_size(size),
                Order::Drain => flow.drains = true,
                Order::Stop => {
                    flow.session.fail_all(Errno::Io);
                    // As much as the socket takes; what it does not take fails with the socket.
                    let _ = flow.send();
                    return Ok(());
                }
            }
        }
        while let Some((id, data)) = reader.next() {
            flow.session.complete(id, Reply::Data(data));
        }
        flow.send()?;
        flow.receive(is_readable)?;
        requests.extend(std::iter::from_fn(|| flow.session.next_request()));
        if let Some(why) = flow.session.closed() {
            return Err(io::Error::other(why));
        }
        let awaited = flow.awaited();
        if flow.drains && awaited == 0 && flow.session.in_flight() == 0 {
            reader.notify(Notification::Drained(socket));
            return Ok(());
        }
        drop(flow);
        reader.take(requests.drain(..));
        let [events, orders] = reader.poll([(socket.as_fd(), awaited), (inbox.event_fd(), libc::POLLIN)])?;
        (is_readable, has_orders) = (events & !libc::POLLOUT != 0, orders != 0);
    }
}

struct Flow {
    socket: UnixStream,
    session: Session,
    output: Output,
    input: Option<InputBuf>,
    /// It reads only the rest of the current request.
    drains: bool,
}

impl Flow {
    /// The events of the socket that the thread waits for.
    fn awaited(&self) -> i16 {
        let reading = if self.input.is_some() && self.read_max() > 0 { libc::POLLIN } else { 0 };
        let writing =
            if self.output.is_empty() && self.session.output_len() == 0 { 0 } else { libc::POLLOUT };
        reading | writing
    }

    fn read_max(&self) -> usize {
        if self.drains { self.session.missing_bytes() } else { usize::MAX }
    }

    /// Reads while the socket has something and the session wants it, but passes each large write on before the next.
    fn receive(&mut self, mut is_readable: bool) -> io::Result<()> {
        loop {
            self.input = self.input.take().or_else(|| self.session.take_input());
            let max = self.read_max();
            let Some(input) = self.input.as_mut().filter(|_| max > 0 && is_readable) else { return Ok(()) };
            let len = match (&self.socket).take(max as u64).read(input.as_mut_slice()) {
                Err(error)
                    if matches!(error.kind(), io::ErrorKind::Interrupted | io::ErrorKind::WouldBlock) =>
                {
                    return Ok(());
                }
                result => result?,
            };
            is_readable = len == input.as_mut_slice().len() && len < SPLICE_MIN;
            self.input.take().into_iter().for_each(|input| self.session.give_input(input, len));
        }
    }

    fn send(&mut self) -> io::Result<()> {
        self.output.queue.extend(self.session.take_output());
        self.output.send(self.socket.as_fd())
    }
}

impl Drop for Flow {
    fn drop(&mut self) {
        let _ = self.output.reclaim(self.socket.as_fd());
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;
    use crate::nbd::{Export, Limits};
    use crate::{BufferPool, Op};
    use std::io::Write;

    fn next(notes: &Receiver<Notification<()>>) -> Notification<()> {
        loop {
            if let Some(note) = notes.next() {
                return note;
            }
            sys::poll([(notes.event_fd(), libc::POLLIN)], None).unwrap();
        }
    }

    #[test]
    fn requests_and_answers_cross_the_thread() {
        let (ours, theirs) = sys::socket_pair().unwrap();
        let export = Export {
            name: String::new(),
            description: String::new(),
            size: 1 << 30,
            block_min: 512,
            block_preferred: 4096,
            read_only: false,
            discard: true,
            rotational: false,
            bitmap: None,
        };
        let pool = BufferPool::new(0);
        let (sender, notes) = channel::<Notification<()>>().unwrap();
        let session = Session::transmission(export, Limits::default(), pool.clone());
        let mut pump =
            Pump::start(ours, session, Reader::new(sender, Arc::default(), BufferPool::new(0))).unwrap();
        let mut client = UnixStream::from(theirs);

        // More than the socket holds, each way.
        let len: u32 = 8 << 20;
        let header = |command: u16, cookie: u64| {
            let mut out = vec![0x25, 0x60, 0x95, 0x13, 0, 0];
            out.extend_from_slice(&command.to_be_bytes());
            out.extend_from_slice(&cookie.to_be_bytes());
            out.extend_from_slice(&[0; 8]);
            out.extend_from_slice(&len.to_be_bytes());
            out
        };
        client.write_all(&header(1, 7)).unwrap();
        client.write_all(&vec![9; len as usize]).unwrap();
        let Notification::Request(write) = next(&notes) else { unreachable!() };
        assert!(matches!(&write.op, Op::Write { data, .. } if data.len() == len as usize && data[5] == 9));
        pump.complete(write.id, Reply::Done);
        pump.flush();
        let mut reply = [0; 16];
        client.read_exact(&mut reply).unwrap();
        assert_eq!(reply, [0x67, 0x44, 0x66, 0x98, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 7]);

        client.write_all(&header(0, 8)).unwrap();
        let Notification::Request(read) = next(&notes) else { unreachable!() };
        let Op::Write { data, .. } = write.op else { unreachable!() };
        pump.complete(read.id, Reply::Data(data));
        pump.flush();
        let mut reply = vec![0; 16 + len as usize];
        client.read_exact(&mut reply).unwrap();
        assert!(reply[16..].iter().all(|byte| *byte == 9));

        // What waits when it stops fails, and then the stream ends.
        client.write_all(&header(0, 9)).unwrap();
        let Notification::Request(_) = next(&notes) else { unreachable!() };
        pump.stop();
        let mut rest = Vec::new();
        client.read_to_end(&mut rest).unwrap();
        assert_eq!(rest, [0x67, 0x44, 0x66, 0x98, 0, 0, 0, 5, 0, 0, 0, 0, 0, 0, 0, 9]);
    }

    #[test]
    fn the_end_of_the_stream_is_told() {
        let (ours, theirs) = sys::socket_pair().unwrap();
        let export = Export {
            name: String::new(),
            description: String::new(),
            size: 4096,
            block_min: 512,
            block_preferred: 4096,
            read_only: true,
            discard: false,
            rotational: false,
            bitmap: None,
        };
        let (sender, notes) = channel::<Notification<()>>().unwrap();
        let session = Session::transmission(export, Limits::default(), BufferPool::new(0));
        let pump =
            Pump::start(ours, session, Reader::new(sender, Arc::default(), BufferPool::new(0))).unwrap();
        drop(theirs);
        assert!(matches!(next(&notes), Notification::Gone(reason) if reason.contains("closed unexpectedly")));
        pump.stop();
    }
}
