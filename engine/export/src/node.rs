//! The node `/dev/drbdN` and its links, and what all backends do around them.

use crate::sys::{self, DevNumber};
use crate::{DeviceError, DeviceParams, NodeOwner, User, guard, ublk, users};
use std::ffi::OsString;
use std::fs;
use std::io;
use std::os::unix::fs::{FileTypeExt, PermissionsExt, symlink};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use palisade_os::Deadline;

/// How long a detach waits for a probe of the device. A user that `/proc` does not show may be one too: the kernel's scan
/// for partitions, or the host's udev if the engine runs in a container.
const PROBE_TIMEOUT: Duration = Duration::from_secs(10);

/// Directories below `/dev/drbd` that are searched for links.
const LINK_DEPTH_MAX: u32 = 4;

/// Builds an error about a failed system call.
pub(crate) fn system(what: impl Into<String>, hint: &'static str) -> impl FnOnce(io::Error) -> DeviceError {
    let what = what.into();
    move |source| DeviceError::System { what, source, hint }
}

/// A kernel device with our node on it.
#[derive(Debug, Clone)]
pub(crate) struct Node {
    pub path: PathBuf,
    pub links: Vec<PathBuf>,
    pub dev: DevNumber,
    /// It belongs to a view: only root may open it, and its directory comes and goes with it.
    is_view: bool,
    shared: Arc<Shared>,
}

/// What is common to all copies of a node.
#[derive(Debug, Default)]
struct Shared {
    /// Held by who opens the device for itself alone, so that two such attempts do not take each other for a user.
    alone: Mutex<()>,
    /// The last look at the device has found no user.
    seems_unused: AtomicBool,
    /// The device is being taken away, or is gone.
    leaves: AtomicBool,
}

impl Node {
    pub fn new(path: PathBuf, links: Vec<PathBuf>, dev: DevNumber) -> Self {
        Self { path, links, dev, is_view: false, shared: Arc::default() }
    }

    /// Makes the node and its links; an old node of a device that is not in use by anybody else is
    /// replaced.
    pub fn create(params: &DeviceParams, dev: DevNumber) -> Result<Self, DeviceError> {
        let is_view = params.view.is_some();
        let node = Self { is_view, ..Self::new(params.node(), params.links.clone(), dev) };
        node.check(params)?;
        node.make()?;
        Ok(node)
    }

    fn check(&self, params: &DeviceParams) -> Result<(), DeviceError> {
        let foreign = |owner| DeviceError::Foreign { node: self.path.clone(), owner };
        match fs::symlink_metadata(&self.path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
            Err(error) => {
                Err(system(format!("checking {}", self.path.display()), "check the directory")(error))
            }
            // A dead engine's node; the kernel gave us the number it had.
            Ok(found) if found.file_type().is_block_device() && sys::dev_number(&found) == self.dev => Ok(()),
            Ok(found) if found.file_type().is_block_device() => {
                may_replace(sys::dev_number(&found), params).map_err(foreign)
            }
            Ok(found) if found.file_type().is_symlink() => Err(foreign(NodeOwner::Symlink)),
            Ok(_) => Err(foreign(NodeOwner::File)),
        }
    }

    /// Makes the node under a temporary name and puts it in place at once, then the links.
    #[expect(clippy::disallowed_methods, reason = "a device node has no contents to write")]
    pub fn make(&self) -> Result<(), DeviceError> {
        let fail = |what: &Path, error| {
            let hint = match io::Error::kind(&error) {
                io::ErrorKind::AlreadyExists => "something else has that name; move it away",
                _ => "check that the directory is writable",
            };
            system(format!("creating {}", what.display()), hint)(error)
        };
        let mut temporary = self.path.clone().into_os_string();
        temporary.push(".new");
        let temporary = PathBuf::from(temporary);
        let _ = fs::remove_file(&temporary);
        let created = match self.path.parent().filter(|_| self.is_view) {
            Some(dir) => {
                fs::create_dir_all(dir).and_then(|()| sys::make_block_node(&temporary, 0o600, self.dev))
            }
            None => sys::make_block_node(&temporary, 0o660, self.dev).map(|()| open_to_group(&temporary)),
        };
        created.and_then(|()| fs::rename(&temporary, &self.path)).map_err(|error| fail(&self.path, error))?;
        for link in &self.links {
            if let Err(error) = link_node(&self.path, link) {
                self.remove();
                return Err(fail(link, error));
            }
        }
        Ok(())
    }

    /// Removes the node and its links, as far as they are still ours.
    pub fn remove(&self) {
        for link in &self.links {
            if fs::read_link(link).is_ok_and(|target| target == self.path) {
                let _ = fs::remove_file(link);
            }
        }
        let ours = fs::symlink_metadata(&self.path)
            .is_ok_and(|found| found.file_type().is_block_device() && sys::dev_number(&found) == self.dev);
        if ours {
            let _ = fs::remove_file(&self.path);
        }
        if self.is_view {
            // Fails while another view has a node there.
            let _ = self.path.parent().map(fs::remove_dir);
        }
    }

    pub fn users(&self) -> io::Result<Vec<User>> {
        users::users_of(self.dev)
    }

    /// None only if nobody uses it; not all of them otherwise. The `previous` ones are checked first.
    pub fn some_users(&self, previous: &[User]) -> io::Result<Vec<User>> {
        users::some_users_of(self.dev, &self.path, previous)
    }

    /// Keeps what a look at the device has found.
    pub fn looked_at(&self, users: &[User]) {
        self.shared.seems_unused.store(users.is_empty(), Ordering::SeqCst);
    }

    /// Whether the device is being taken away, which looks for its users by itself, or is gone.
    pub fn is_leaving(&self) -> bool {
        self.shared.leaves.load(Ordering::SeqCst)
    }

    /// Whether the last user has let go of a device that `/proc` shows no user of: a file system that is being unmounted
    /// still writes to it, and so does the kernel while a process closes it.
    ///
    /// The device is not opened for that, where the kernel knows quotas: `e2fsck` would find it in use, and who closes it
    /// meanwhile would not be the last one, for whom the kernel writes the cache back.
    pub fn is_released(&self) -> bool {
        if self.has_io() {
            return false;
        }
        match sys::has_file_system(&self.path) {
            Ok(found) => !found && !self.is_in_btrfs(),
            Err(_) => {
                let _alone = self.shared.alone.lock();
                self.open_alone().is_ok()
            }
        }
    }

    /// Requests are on their way.
    fn has_io(&self) -> bool {
        let counts = fs::read_to_string(format!("/sys/dev/block/{}/inflight", self.dev)).unwrap_or_default();
        counts.split_whitespace().any(|count| count != "0")
    }

    /// The name that the kernel gives the device.
    fn kernel_name(&self) -> io::Result<OsString> {
        let device = fs::read_link(format!("/sys/dev/block/{}", self.dev))?;
        Ok(device.file_name().unwrap_or_default().into())
    }

    /// btrfs has device numbers of its own.
    fn is_in_btrfs(&self) -> bool {
        let Ok(name) = self.kernel_name() else { return false };
        let systems = fs::read_dir("/sys/fs/btrfs").into_iter().flatten().flatten();
        systems.into_iter().any(|system| system.path().join("devices").join(&name).exists())
    }

    /// Opens the device so that udev does not look at it anew when it is closed.
    fn open_alone(&self) -> io::Result<fs::File> {
        let usual = Path::new("/dev").join(self.kernel_name()?);
        let scratch = self.path.parent().unwrap_or(Path::new("/dev"));
        sys::open_block(self.dev, &usual, scratch, sys::Access { write: false, exclusive: true })
    }

    /// Fails if the device is in use, after waiting for probes.
    pub fn refuse_if_used(&self) -> Result<(), DeviceError> {
        let deadline = Deadline::after(PROBE_TIMEOUT);
        loop {
            let users = self
                .some_users(&[])
                .map_err(system("reading /proc for users of the device", "mount /proc"))?;
            if users.is_empty() {
                return Ok(());
            }
            if deadline.is_over() || !users.iter().all(|user| user.is_probe(&self.path)) {
                // They may have left since the last search.
                let users = self.users().unwrap_or(users);
                return if users.is_empty() { Ok(()) } else { Err(self.in_use(users)) };
            }
            // Searching all processes again would take the CPU from the probes.
            while !deadline.is_over() && users.iter().any(|user| users::has_open(user, self.dev)) {
                std::thread::sleep(Duration::from_millis(20));
            }
        }
    }

    fn in_use(&self, mut users: Vec<User>) -> DeviceError {
        if users.is_empty() {
            users.push(User::Unknown);
        }
        DeviceError::InUse { node: self.path.clone(), users }
    }

    /// Opens the device for this process alone, which `open` does: nobody else can mount it or build on it meanwhile.
    pub fn claim(&self, open: impl Fn() -> io::Result<fs::File>) -> Result<fs::File, DeviceError> {
        self.refuse_if_used()?;
        let _alone = self.shared.alone.lock();
        open().map_err(|error| match error.raw_os_error() {
            Some(libc::EBUSY) => self.in_use(self.users().unwrap_or_default()),
            _ => system(format!("opening {}", self.path.display()), "see the kernel log")(error),
        })
    }

    /// Takes the device away if nobody seems to use it and the kernel confirms that; true if it is gone.
    ///
    /// To look for users takes the longer, the more devices and engines a node has. All of them look when the node is shut
    /// down, so one that is not in use must not cost a look.
    ///
    /// `release` asks the kernel to let go of the device, which it must refuse while anybody else has it open.
    pub fn take_unused(
        &self,
        open: impl Fn() -> io::Result<fs::File>,
        release: impl FnOnce(&fs::File) -> io::Result<bool>,
    ) -> bool {
        if !self.shared.seems_unused.load(Ordering::SeqCst) || self.has_io() {
            return false;
        }
        let _alone = self.shared.alone.lock();
        let Ok(device) = open() else { return false };
        self.write_back(&device);
        if !release(&device).unwrap_or(false) {
            return false;
        }
        // While the device is open here, the kernel gives its number to nobody else.
        self.leave();
        true
    }

    /// Lets what a user has written through the page cache and left behind reach the engine while the device still works.
    fn write_back(&self, device: &fs::File) {
        if let Err(error) = device.sync_all() {
            // Whoever wrote it and wanted to know has been told. Without quorum, for example, it can go nowhere, and
            // would keep the device for ever.
            tracing::warn!(node = %self.path.display(), %error,
                "Cannot flush the device's page cache; unwritten data is lost.");
        }
    }

    /// Removes the node of a device that is being taken away.
    fn leave(&self) {
        self.shared.leaves.store(true, Ordering::SeqCst);
        self.remove();
    }

    /// Takes the device away unless it is in use.
    ///
    /// `release` asks the kernel to let go of it, `released` tells whether it has, and `keep` undoes the
    /// request when somebody was faster.
    pub fn take_away(
        &self,
        open: impl Fn() -> io::Result<fs::File>,
        release: impl FnOnce(fs::File) -> io::Result<()>,
        released: impl Fn() -> bool,
        keep: impl FnOnce() -> io::Result<()>,
    ) -> Result<(), DeviceError> {
        let device = self.claim(open)?;
        self.write_back(&device);
        self.leave();
        let taken = self.take_claimed(device, release, released, keep);
        self.shared.leaves.store(taken.is_ok(), Ordering::SeqCst);
        taken
    }

    /// Takes a device away that has lost its node, which it gets back if somebody uses it.
    fn take_claimed(
        &self,
        device: fs::File,
        release: impl FnOnce(fs::File) -> io::Result<()>,
        released: impl Fn() -> bool,
        keep: impl FnOnce() -> io::Result<()>,
    ) -> Result<(), DeviceError> {
        // Our own descriptor is in a table of this thread alone, which `/proc/PID/fd` does not show.
        if let Err(error) = self.refuse_if_used() {
            self.make()?;
            return Err(error);
        }
        release(device).map_err(system(format!("releasing device {}", self.dev), "see the kernel log"))?;
        let deadline = Deadline::after(PROBE_TIMEOUT);
        while !released() {
            if deadline.is_over() {
                keep().map_err(system(
                    format!("cancelling the release of device {}", self.dev),
                    "force the detach",
                ))?;
                self.make()?;
                return Err(self.in_use(self.users().unwrap_or_default()));
            }
            std::thread::sleep(Duration::from_millis(10));
        }
        Ok(())
    }
}

/// Checks that the device behind a node has no users. Call it on a thread.
///
/// # Errors
/// [`DeviceError::InUse`], or `/proc` cannot be read.
pub fn check_unused(node: &Path) -> Result<(), DeviceError> {
    // A node that is gone is no obstacle.
    let Ok(found) = fs::symlink_metadata(node) else { return Ok(()) };
    Node::new(node.into(), Vec::new(), sys::dev_number(&found)).refuse_if_used()
}

/// Links to a node. A link that is there already is replaced.
///
/// # Errors
/// When something else has the name.
pub fn link_node(node: &Path, link: &Path) -> io::Result<()> {
    if fs::read_link(link).is_ok_and(|target| target == node) {
        return Ok(());
    }
    let parent = link.parent().unwrap_or(Path::new("/"));
    // A resource's link may have been a folder of links before, or the other way round.
    for old in [parent, link] {
        if fs::symlink_metadata(old).is_ok_and(|found| found.is_symlink()) && !old.is_dir() {
            let _ = fs::remove_file(old);
        }
    }
    let _ = fs::create_dir_all(parent);
    let mut numbered = Vec::new();
    find_links(link, node, 0, &mut numbered);
    numbered.iter().try_for_each(fs::remove_file)?;
    let _ = fs::remove_dir(link);
    symlink(node, link)
}

/// The group `disk` may use the node, as with every other disk.
fn open_to_group(node: &Path) {
    // Without that group, as in some containers, root is left.
    if let Ok(Some(group)) = nix::unistd::Group::from_name("disk") {
        let _ = std::os::unix::fs::chown(node, None, Some(group.gid.as_raw()));
    }
    let _ = fs::set_permissions(node, fs::Permissions::from_mode(0o660));
}

/// Removes the node of a dead engine for this minor, and the links to it.
pub(crate) fn remove_dead(params: &DeviceParams) {
    let path = params.node();
    let Ok(found) = fs::symlink_metadata(&path) else { return };
    if !found.file_type().is_block_device() || may_replace(sys::dev_number(&found), params).is_err() {
        return;
    }
    let is_view = params.view.is_some();
    let mut node = Node { is_view, ..Node::new(path, params.links.clone(), sys::dev_number(&found)) };
    find_links(&params.dev_dir.join("drbd"), &node.path, LINK_DEPTH_MAX, &mut node.links);
    node.remove();
    tracing::info!(node = %node.path.display(), "Removed a stale device node of a previous engine.");
}

/// Symbolic links to `node` below a directory.
fn find_links(dir: &Path, node: &Path, depth: u32, found: &mut Vec<PathBuf>) {
    for entry in fs::read_dir(dir).into_iter().flatten().flatten() {
        let (path, kind) = (entry.path(), entry.file_type());
        if kind.as_ref().is_ok_and(fs::FileType::is_dir) && depth > 0 {
            find_links(&path, node, depth - 1, found);
        } else if kind.is_ok_and(|k| k.is_symlink()) && fs::read_link(&path).is_ok_and(|to| to == node) {
            found.push(path);
        }
    }
}

/// Tells who still uses a device of a dead engine, which goes with its last user.
pub(crate) fn warn_of_users(minor: u32, dev: DevNumber) {
    let users: Vec<String> =
        users::users_of(dev).unwrap_or_default().iter().map(ToString::to_string).collect();
    if !users.is_empty() {
        let users = users.join(", ");
        tracing::warn!(minor, %dev, users,
            "The device of a previous engine is still in use and returns I/O errors; unmount it or stop \
             the processes using it.");
    }
}

/// Whether an existing node with this number, found under a name that belongs to these parameters, may go.
fn may_replace(dev: DevNumber, params: &DeviceParams) -> Result<(), NodeOwner> {
    const MAJOR_LOOP: u32 = 7;
    const MAJOR_NBD: u32 = 43;
    const MAJOR_SHARED: u32 = 259;
    let sys = PathBuf::from(format!("/sys/dev/block/{dev}"));
    let read = |name: &str| fs::read_to_string(sys.join(name)).ok();
    let carries = match dev.major {
        MAJOR_LOOP => read("loop/backing_file"),
        MAJOR_NBD => read("pid").map(|_| read("backend").unwrap_or_else(|| "a network".into())),
        // A name that an engine keeps (`reserved.rs`).
        sys::MAJOR_DRBD if dev.minor == params.minor && !is_kernel_drbd(dev) => return Ok(()),
        sys::MAJOR_DRBD => return Err(NodeOwner::KernelDrbd),
        // Partitions have this number, too.
        MAJOR_SHARED => match ublk_number(&sys) {
            Some(device) => return ublk::may_replace(device, params.minor),
            None if !sys.exists() => return Ok(()),
            None => return Err(NodeOwner::SharedMajor),
        },
        major => return Err(NodeOwner::OtherDriver(major)),
    };
    let Some(carries) = carries else { return Ok(()) };
    match guard::server(&params.dev_dir, carries.trim_end().trim_start_matches('/'), params.label()) {
        Some(pid) => Err(NodeOwner::Engine(pid)),
        // The kernel has used the number of a dead engine's device again, perhaps for another program. That one knows its
        // device by another name.
        _ => Ok(()),
    }
}

/// The `N` of `ublkbN`, if that is what an entry of `/sys/dev/block` leads to.
fn ublk_number(entry: &Path) -> Option<u32> {
    fs::read_link(entry).ok()?.file_name()?.to_str()?.strip_prefix("ublkb")?.parse().ok()
}

/// Whether the kernel's DRBD has a device of that number. Without one the number is only a reserved name.
pub(crate) fn is_kernel_drbd(dev: DevNumber) -> bool {
    Path::new(&format!("/sys/dev/block/{dev}")).exists()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_plain_link_replaces_the_numbered_one_and_nothing_else() {
        let dir = tempfile::tempdir().unwrap();
        let (node, plain) = (dir.path().join("drbd0"), dir.path().join("r0"));
        link_node(&node, &plain.join("0")).unwrap();
        link_node(&node, &plain).unwrap();
        assert_eq!(fs::read_link(&plain).unwrap(), node);

        link_node(&node, &plain.join("0")).unwrap();
        symlink("other", plain.join("1")).unwrap();
        link_node(&node, &plain).unwrap_err();
        assert!(plain.join("1").is_symlink());
    }
}
