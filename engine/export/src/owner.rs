//! Whose kernel objects are whose, and whether their owner still lives.

use std::fmt;
use std::fs;
use std::io;
use std::sync::LazyLock;

use palisade_os::clock::unix_micros;

/// A process named so that it is recognised after its death, even if its number is used again:
/// PID namespace, PID and start time. It is part of the names of kernel objects we create.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Owner {
    namespace: u64,
    pid: u32,
    started: u64,
    /// Tells a program from the one whose place it took in the same process; 0 in names that do not have it.
    program: u32,
}

/// The `program` of this one.
static PROGRAM: LazyLock<u32> = LazyLock::new(|| (unix_micros() as u32).max(1));

impl Owner {
    /// This process.
    pub fn current() -> io::Result<Self> {
        let pid = std::process::id();
        let started = started(pid).ok_or_else(|| io::Error::other("/proc/self/stat is not readable"))?.0;
        Ok(Self { namespace: namespace()?, pid, started, program: *PROGRAM })
    }

    pub fn pid(self) -> u32 {
        self.pid
    }

    /// The text form, `namespace.pid.started.program`.
    pub fn tag(self) -> String {
        format!("{}.{}.{}.{:x}", self.namespace, self.pid, self.started, self.program)
    }

    pub fn parse(tag: &str) -> Option<Self> {
        let mut parts = tag.split('.');
        let owner = Self {
            namespace: parts.next()?.parse().ok()?,
            pid: parts.next()?.parse().ok()?,
            started: parts.next()?.parse().ok()?,
            program: parts.next().map_or(Some(0), |text| u32::from_str_radix(text, 16).ok())?,
        };
        parts.next().is_none().then_some(owner)
    }

    /// Certainly dead. A process of another PID namespace is beyond our sight: not certain.
    pub fn is_dead(self) -> bool {
        let replaced = self.pid == std::process::id() && self.program != *PROGRAM;
        namespace().is_ok_and(|ours| ours == self.namespace)
            && (replaced || started(self.pid).is_none_or(|(at, alive)| at != self.started || !alive))
    }
}

fn namespace() -> io::Result<u64> {
    let link = fs::read_link("/proc/self/ns/pid")?;
    let text = link.to_string_lossy();
    let number = text.trim_start_matches("pid:[").trim_end_matches(']').parse();
    number.map_err(|_| io::Error::other(format!("/proc/self/ns/pid is {text}")))
}

/// The state of a process as a letter of proc(5), and its start time in clock ticks since boot.
fn stat(pid: u32) -> Option<(char, u64)> {
    let stat = fs::read_to_string(format!("/proc/{pid}/stat")).ok()?;
    // The name, in parentheses, may contain anything: fields count from its end.
    let fields: Vec<&str> = stat.rsplit_once(')')?.1.split_whitespace().collect();
    Some((fields.first()?.parse().ok()?, fields.get(19)?.parse().ok()?))
}

/// Start time of a process, and whether it still runs.
fn started(pid: u32) -> Option<(u64, bool)> {
    stat(pid).map(|(state, at)| (at, !matches!(state, 'Z' | 'X')))
}

/// Whether a signal has stopped a process.
#[must_use]
pub fn is_stopped(pid: u32) -> bool {
    stat(pid).is_some_and(|(state, _)| state == 'T')
}

/// Whether a process runs.
pub(crate) fn is_alive(pid: u32) -> bool {
    started(pid).is_some_and(|(_, alive)| alive)
}

/// Marks ublk devices of Palisade: the kernel keeps 64 bits for their server.
const MARK: u64 = 0x9a1;
const MINOR_BITS: u32 = 20;

/// The mark of a device that an engine in this PID namespace makes for a minor: namespace, mark, minor.
pub(crate) fn device_mark(minor: u32) -> io::Result<u64> {
    Ok(namespace()? << 32 | MARK << MINOR_BITS | u64::from(minor))
}

/// The minor in a mark, from whichever namespace.
pub(crate) fn minor_of(mark: u64) -> Option<u32> {
    let low = mark as u32;
    (u64::from(low >> MINOR_BITS) == MARK).then_some(low & ((1 << MINOR_BITS) - 1))
}

/// What a kernel device serves. udev tells the two kinds apart by the [`tag`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Label {
    pub minor: u32,
    /// A view of that volume, not the volume itself.
    pub is_view: bool,
}

impl fmt::Display for Label {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}{}", if self.is_view { "view" } else { "drbd" }, self.minor)
    }
}

/// The name of the kernel object that carries a device: a file name or an NBD backend identifier.
pub(crate) fn tag(label: Label, owner: Owner) -> String {
    format!("palisade-{label}.{}", owner.tag())
}

/// The owner in a [`tag`] with that label.
pub(crate) fn owner_of(tag: &str, label: Label) -> Option<Owner> {
    Owner::parse(tag.strip_prefix(&format!("palisade-{label}."))?)
}

/// The label in a [`tag`] from this PID namespace, as text.
pub(crate) fn label_of(tag: &str) -> Option<&str> {
    let (label, owner) = tag.strip_prefix("palisade-")?.split_once('.')?;
    (Owner::parse(owner)?.namespace == namespace().ok()?).then_some(label)
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[test]
    fn owners_live_and_die() {
        let me = Owner::current().unwrap();
        assert_eq!(Owner::parse(&me.tag()), Some(me));
        assert_eq!(label_of(&tag(Label { minor: 7, is_view: false }, me)), Some("drbd7"));
        assert!(!me.is_dead());
        assert!(Owner { started: me.started + 1, ..me }.is_dead(), "the number was used again");
        assert!(!Owner { namespace: me.namespace + 1, pid: 1, ..me }.is_dead(), "not ours to judge");
        assert!(Owner { program: me.program ^ 1, ..me }.is_dead(), "this program took its place");
        let without = me.tag().rsplit_once('.').unwrap().0.to_owned();
        assert!(Owner::parse(&without).unwrap().is_dead(), "an older version did not tell");
        let mut child = std::process::Command::new("sleep").arg("60").spawn().unwrap();
        let (at, alive) = started(child.id()).unwrap();
        let owner = Owner { pid: child.id(), started: at, ..me };
        assert!(alive && !owner.is_dead());
        child.kill().unwrap();
        while !owner.is_dead() {
            std::thread::sleep(std::time::Duration::from_millis(5));
        }
        child.wait().unwrap();
        assert!(owner.is_dead());
        assert!(is_alive(me.pid) && !is_alive(owner.pid));
        let mark = device_mark(0xf_fffe).unwrap();
        assert_eq!((minor_of(mark), mark >> 32), (Some(0xf_fffe), me.namespace));
        assert_eq!(minor_of(7), None);
        let [seven, seventy] = [7, 70].map(|minor| Label { minor, is_view: false });
        assert_eq!(owner_of(&tag(seven, me), seven), Some(me));
        assert_eq!(owner_of(&tag(seven, me), seventy), None);
        assert_eq!(owner_of(&tag(seventy, me), seven), None);
        assert_eq!(owner_of(&tag(Label { is_view: true, ..seven }, me), seven), None);
        assert_eq!(owner_of("palisade-drbd7.1.2", seven), None);
        assert_eq!(owner_of("palisade-drbd7.1.2.3.4.5", seven), None);
    }
}
