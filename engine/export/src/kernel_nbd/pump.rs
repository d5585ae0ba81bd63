//! A thread between the socket of the kernel's NBD client and the engine's loop.

use crate::bypass::Reader;
use crate::carried::Notification;
use crate::channel::{Receiver, Sender, channel};
use crate::nbd::{InputBuf, Session};
use crate::thread::DeviceThread;
use crate::{Errno, Reply, sys};
use bytes::{Buf, Bytes};
use std::collections::VecDeque;
use std::io::{self, IoSlice, Read};
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::net::UnixStream;

/// From the engine's loop to the thread.
enum Order {
    Complete(u64, Reply),
    Size(u64),
    Drain,
    Stop,
}

/// The running thread.
#[derive(Debug)]
pub(super) struct Pump {
    orders: Sender<Order>,
    thread: DeviceThread,
}

impl std::fmt::Debug for Order {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(match self {
            Self::Complete(..) => "Complete",
            Self::Size(_) => "Size",
            Self::Drain => "Drain",
            Self::Stop => "Stop",
        })
    }
}

impl Pump {
    pub fn start<A: Send + 'static>(
        socket: OwnedFd,
        session: Session,
        mut reader: Reader<A>,
    ) -> io::Result<Self> {
        sys::set_nonblocking(socket.as_fd())?;
        let (orders, inbox) = channel()?;
        let flow = Flow {
            socket: socket.into(),
            session,
            inbox,
            output: VecDeque::new(),
            input: None,
            drains: false,
        };
        let thread = DeviceThread::spawn("nbd", move || {
            if let Some(reason) = flow.run(&mut reader) {
                reader.notify(Notification::Gone(reason));
            }
        })?;
        Ok(Self { orders, thread })
    }

    pub fn complete(&self, id: u64, reply: Reply) {
        self.orders.send(Order::Complete(id, reply));
    }

    pub fn set_size(&self, size: u64) {
        self.orders.send(Order::Size(size));
    }

    /// Leads to [`Notification::Drained`].
    pub fn drain(&self) {
        self.orders.send(Order::Drain);
    }

    /// Ends the thread; what is unanswered gets an I/O error, and the socket is closed.
    pub fn stop(self) {
        self.orders.send(Order::Stop);
        self.thread.wait();
    }
}

struct Flow {
    socket: UnixStream,
    session: Session,
    inbox: Receiver<Order>,
    output: VecDeque<Bytes>,
    input: Option<InputBuf>,
    /// It reads only the rest of the current request.
    drains: bool,
}

impl Flow {
    /// Runs until told to stop, or until the other end goes; gives the reason of the latter.
    fn run<A>(mut self, reader: &mut Reader<A>) -> Option<String> {
        loop {
            while let Some(order) = self.inbox.next() {
                match order {
                    Order::Complete(id, reply) => self.session.complete(id, reply),
                    Order::Size(size) => self.session.set_size(size),
                    Order::Drain => self.drains = true,
                    Order::Stop => {
                        self.session.fail_all(Errno::Io);
                        // As much as the socket takes; what it does not take fails with the socket.
                        let _ = self.send();
                        return None;
                    }
                }
            }
            while let Some((id, data)) = reader.next() {
                self.session.complete(id, Reply::Data(data));
            }
            if let Err(error) = self.receive().and_then(|()| self.send()) {
                return Some(format!("I/O on the NBD client socket failed: {error}"));
            }
            while let Some(request) = self.session.next_request() {
                reader.take(request);
            }
            if let Some(why) = self.session.closed() {
                return Some(why.to_string());
            }
            let is_answered =
                self.session.in_flight() == 0 && self.session.output_len() == 0 && self.output.is_empty();
            if is_answered && self.read_max() == 0 {
                reader.notify(Notification::Drained(self.socket.into()));
                return None;
            }
            let reading = if self.input.is_some() && self.read_max() > 0 { libc::POLLIN } else { 0 };
            let writing = if self.output.is_empty() { 0 } else { libc::POLLOUT };
            let wanted = [(self.socket.as_fd(), reading | writing), (self.inbox.event_fd(), libc::POLLIN)];
            if let Err(error) = reader.poll(wanted) {
                return Some(format!("waiting for the NBD client failed: {error}"));
            }
        }
    }

    fn read_max(&self) -> usize {
        if self.drains { self.session.missing_bytes() } else { usize::MAX }
    }

    /// Reads while the socket has something and the session wants it.
    fn receive(&mut self) -> io::Result<()> {
        loop {
            self.input = self.input.take().or_else(|| self.session.take_input());
            let max = self.read_max();
            let Some(mut input) = self.input.take_if(|_| max > 0) else { return Ok(()) };
            match (&self.socket).take(max as u64).read(input.as_mut_slice()) {
                Ok(len) => self.session.give_input(input, len),
                Err(error) if error.kind() == io::ErrorKind::Interrupted => self.input = Some(input),
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
                    self.input = Some(input);
                    return Ok(());
                }
                Err(error) => return Err(error),
            }
            if self.session.closed().is_some() {
                return Ok(());
            }
        }
    }

    /// Writes while there is something and the socket takes it.
    fn send(&mut self) -> io::Result<()> {
        loop {
            self.output.extend(self.session.take_output());
            if self.output.is_empty() {
                return Ok(());
            }
            let parts: Vec<IoSlice<'_>> =
                self.output.iter().take(64).map(|part| IoSlice::new(part)).collect();
            match sys::write_all_of(self.socket.as_fd(), &parts, true) {
                Ok(len) => self.sent(len),
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => return Ok(()),
                Err(error) => return Err(error),
            }
        }
    }

    fn sent(&mut self, mut len: usize) {
        while let Some(first) = self.output.front_mut() {
            if first.len() > len {
                first.advance(len);
                return;
            }
            len -= first.len();
            self.output.pop_front();
        }
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;
    use crate::nbd::{Export, Limits};
    use crate::{BufferPool, Op};
    use std::io::Write;
    use std::sync::Arc;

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
        let pump =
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
        let mut reply = [0; 16];
        client.read_exact(&mut reply).unwrap();
        assert_eq!(reply, [0x67, 0x44, 0x66, 0x98, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 7]);

        client.write_all(&header(0, 8)).unwrap();
        let Notification::Request(read) = next(&notes) else { unreachable!() };
        let Op::Write { data, .. } = write.op else { unreachable!() };
        pump.complete(read.id, Reply::Data(data));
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
