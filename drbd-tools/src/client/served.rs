//! File systems (FUSE) that a client sees in its mount namespace.
//!
//! A process outside of that namespace serves each, and ends when the kernel drops the file system with the last program
//! in there.

use std::fs::{self, File};
use std::io::{self, Read};
use std::os::fd::{AsFd, AsRawFd};
use std::process::{ChildStdin, Command, Stdio};

use fuser::{Config, FileType, Filesystem, Session, SessionACL};
use nix::mount::{MsFlags, mount};
use nix::sys::signal::{SigSet, Signal};

/// A file system that nobody sees yet.
pub struct Served {
    fuse: File,
    /// Closed when it is mounted.
    mounted: Option<ChildStdin>,
}

impl Served {
    /// Starts who serves it: this program with that option of `palisade client`. Its standard output is `/dev/fuse`. Its
    /// input ends when the file system is mounted, before which nothing can be read from there.
    pub fn begin(option: &str) -> io::Result<Self> {
        let fuse = File::options().read(true).write(true).open("/dev/fuse")?;
        let mut server = Command::new(palisade_os::program::current()?);
        server.args(["client", option]).current_dir("/").stdin(Stdio::piped()).stdout(fuse.try_clone()?);
        let mut server = server.spawn()?;
        let mounted = server.stdin.take();
        // It leaves a process behind that is no child of this one: a program may wait for all its children.
        let status = server.wait()?;
        if !status.success() {
            return Err(io::Error::other(format!("the FUSE server exited ({status})")));
        }
        Ok(Self { fuse, mounted })
    }

    /// Puts it in the place of a folder or a file, for this mount namespace.
    pub fn mount(self, at: &str, root: FileType) -> io::Result<()> {
        let safe = MsFlags::MS_NOSUID | MsFlags::MS_NODEV | MsFlags::MS_NOEXEC | MsFlags::MS_RDONLY;
        let (fd, mode) = (self.fuse.as_raw_fd(), if root == FileType::Directory { 40000 } else { 100_000 });
        let options = format!("fd={fd},rootmode={mode},user_id=0,group_id=0,allow_other,default_permissions");
        let none: Option<&str> = None;
        mount(Some("palisade-client"), at, Some("fuse"), safe, Some(options.as_str()))?;
        // The last descriptor here: if who serves it died, a look at it fails and waits for nobody.
        drop((self.fuse, self.mounted));
        if let Err(error) = fs::metadata(at) {
            mount(none, at, none, MsFlags::empty(), none).ok();
            return Err(error);
        }
        Ok(())
    }
}

/// Serves the file system behind standard input until the kernel drops it.
pub fn serve(files: impl Filesystem) -> io::Result<()> {
    let fuse = io::stdout().as_fd().try_clone_to_owned()?;
    let mut mounted = File::from(io::stdin().as_fd().try_clone_to_owned()?);
    // systemd ends all processes of a service at once, and the programs in there look at the files while they end.
    let ends = [Signal::SIGTERM, Signal::SIGINT, Signal::SIGHUP];
    ends.into_iter().collect::<SigSet>().thread_block()?;
    nix::unistd::daemon(false, false)?;
    mounted.read_to_end(&mut Vec::new())?;
    Session::from_fd(files, fuse, SessionACL::All, Config::default())?.run()
}

/// The part of a file's contents that a read asks for.
pub fn part(text: &str, from: u64, size: u32) -> &[u8] {
    let rest = usize::try_from(from).ok().and_then(|from| text.as_bytes().get(from..)).unwrap_or_default();
    rest.get(..size as usize).unwrap_or(rest)
}
