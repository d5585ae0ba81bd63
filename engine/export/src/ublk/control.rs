//! Commands to the kernel's ublk driver about whole devices. Each is carried out before the call returns, so none belongs
//! on the engine's loop.
//!
//! A driver that has crashed never answers. It is given up after a while, but for the commands that wait for the engine
//! or for users of the device.

#![allow(unsafe_code)]

use super::proto::{
    ADD_DEV, ANY, Control, DEL_DEV, END_USER_RECOVERY, GET_DEV_INFO, GET_FEATURES, GET_PARAMS, Info,
    NO_QUEUE, Params, SET_PARAMS, START_DEV, START_USER_RECOVERY, STOP_DEV, UPDATE_SIZE,
};
use io_uring::{IoUring, cqueue, opcode, squeue, types};
use std::fs::File;
use std::io;
use std::os::fd::AsRawFd;
use std::time::{Duration, Instant};

/// How long the driver may take for what does not wait for others.
const COMMAND_TIMEOUT: Duration = Duration::from_secs(5);

/// An open `/dev/ublk-control`. It has a separate ring: control commands are too large for the engine's.
pub(super) struct ControlHandle {
    file: File,
    ring: Ring,
}

type Ring = IoUring<squeue::Entry128, cqueue::Entry>;

impl ControlHandle {
    /// # Errors
    /// `NotFound` when the driver is not there, `PermissionDenied` when this process may not use it.
    pub fn open() -> io::Result<Self> {
        let file = File::options().read(true).write(true).open("/dev/ublk-control")?;
        Ok(Self { file, ring: Ring::builder().build(1)? })
    }

    /// Sends a command and waits for its end, with a limit for as long as that.
    fn send(&mut self, command: u32, argument: Control, limit: Option<Duration>) -> io::Result<()> {
        let mut bytes = [0; 80];
        // SAFETY: any 32 bytes of this structure without padding are bytes.
        let argument = unsafe { std::mem::transmute::<Control, [u8; size_of::<Control>()]>(argument) };
        bytes[..argument.len()].copy_from_slice(&argument);
        let entry = opcode::UringCmd80::new(types::Fd(self.file.as_raw_fd()), command).cmd(bytes).build();
        // SAFETY: `with` keeps what the argument points to until the command has ended.
        unsafe { carry_out(&mut self.ring, &entry, limit) }
    }

    /// A command that waits for the engine, or for users of the device.
    fn patient(&mut self, command: u32, device: u32, data: u64) -> io::Result<()> {
        self.send(command, Control { device, queue: NO_QUEUE, len: 0, address: 0, data, reserved: 0 }, None)
    }

    fn plain(&mut self, command: u32, device: u32, data: u64) -> io::Result<()> {
        let argument = Control { device, queue: NO_QUEUE, len: 0, address: 0, data, reserved: 0 };
        self.send(command, argument, Some(COMMAND_TIMEOUT))
    }

    /// A command that reads or fills `about`.
    fn with<T: Copy>(&mut self, command: u32, device: u32, about: &mut T) -> io::Result<()> {
        let memory = Box::into_raw(Box::new(*about));
        let len = size_of::<T>() as u16;
        let argument = Control { device, queue: NO_QUEUE, len, address: memory as u64, data: 0, reserved: 0 };
        let result = self.send(command, argument, Some(COMMAND_TIMEOUT));
        if result.as_ref().is_err_and(|error| error.kind() == io::ErrorKind::TimedOut) {
            // The driver may still write there: the memory is never used again.
            return result;
        }
        // SAFETY: it comes from a box, and the command has ended.
        *about = *unsafe { Box::from_raw(memory) };
        result
    }

    /// What the driver can do.
    pub fn features(&mut self) -> io::Result<u64> {
        let mut features = 0;
        self.with(GET_FEATURES, ANY, &mut features)?;
        Ok(features)
    }

    /// Makes a device without a disk; gives what the kernel made of `info`.
    pub fn add(&mut self, mut info: Info) -> io::Result<Info> {
        info.device = ANY;
        self.with(ADD_DEV, ANY, &mut info)?;
        Ok(info)
    }

    pub fn info(&mut self, device: u32) -> io::Result<Info> {
        let mut info = Info::default();
        self.with(GET_DEV_INFO, device, &mut info)?;
        Ok(info)
    }

    pub fn set_params(&mut self, device: u32, mut params: Params) -> io::Result<()> {
        params.len = size_of::<Params>() as u32;
        self.with(SET_PARAMS, device, &mut params)
    }

    pub fn params(&mut self, device: u32) -> io::Result<Params> {
        let mut params = Params { len: size_of::<Params>() as u32, ..Params::default() };
        self.with(GET_PARAMS, device, &mut params)?;
        Ok(params)
    }

    /// Makes the disk. Waits until the queue fetches, and then for requests of whoever looks at new disks.
    pub fn start(&mut self, device: u32) -> io::Result<()> {
        self.patient(START_DEV, device, u64::from(std::process::id()))
    }

    /// Removes the disk. Requests that no server answers any more fail.
    pub fn stop(&mut self, device: u32) -> io::Result<()> {
        self.patient(STOP_DEV, device, 0)
    }

    /// Removes the device. Waits until its queue is closed.
    pub fn delete(&mut self, device: u32) -> io::Result<()> {
        self.patient(DEL_DEV, device, 0)
    }

    pub fn resize(&mut self, device: u32, sectors: u64) -> io::Result<()> {
        self.plain(UPDATE_SIZE, device, sectors)
    }

    /// Claims a device whose server is gone. `EBUSY` until the kernel has put its requests aside.
    pub fn begin_recovery(&mut self, device: u32) -> io::Result<()> {
        self.plain(START_USER_RECOVERY, device, 0)
    }

    /// Gives the requests to the queue that fetches now, and waits for it.
    pub fn end_recovery(&mut self, device: u32) -> io::Result<()> {
        self.patient(END_USER_RECOVERY, device, u64::from(std::process::id()))
    }
}

/// Has the kernel carry out one operation on a ring that has no other, and waits for its end.
///
/// After `TimedOut` the ring must not be used again: the end of the operation may still come.
///
/// # Safety
/// What the operation points to must stay until it has ended, also after `TimedOut`.
unsafe fn carry_out(ring: &mut Ring, entry: &squeue::Entry128, limit: Option<Duration>) -> io::Result<()> {
    // SAFETY: as the caller promises.
    unsafe { ring.submission().push(entry) }.map_err(io::Error::other)?;
    let until = limit.map(|limit| Instant::now() + limit);
    loop {
        // After a signal the command still runs.
        let waited = match until {
            None => ring.submit_and_wait(1),
            Some(until) => {
                let time = types::Timespec::from(until.saturating_duration_since(Instant::now()));
                ring.submitter().submit_with_args(1, &types::SubmitArgs::new().timespec(&time))
            }
        };
        if let Some(done) = ring.completion().next() {
            let result = done.result();
            return if result < 0 { Err(io::Error::from_raw_os_error(-result)) } else { Ok(()) };
        }
        match waited {
            Err(error) if error.raw_os_error() == Some(libc::ETIME) => {
                return Err(io::Error::new(io::ErrorKind::TimedOut, "timed out waiting for the ublk driver"));
            }
            Err(error) if error.kind() != io::ErrorKind::Interrupted => return Err(error),
            _ => {}
        }
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[test]
    fn a_driver_that_never_answers_is_given_up() {
        let (silent, other) = crate::sys::pipe().unwrap();
        let mut ring = Ring::builder().build(1).unwrap();
        let readable = opcode::PollAdd::new(types::Fd(silent.as_raw_fd()), libc::POLLIN as u32).build();
        // SAFETY: the operation points to nothing.
        let result = unsafe { carry_out(&mut ring, &readable.into(), Some(Duration::from_millis(20))) };
        assert_eq!(result.unwrap_err().kind(), io::ErrorKind::TimedOut);
        drop(other);
        let mut ring = Ring::builder().build(1).unwrap();
        let nothing = opcode::Nop::new().build();
        // SAFETY: as above.
        unsafe { carry_out(&mut ring, &nothing.into(), Some(Duration::from_secs(10))) }.unwrap();
    }
}
