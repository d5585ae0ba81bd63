//! `resize` (`spec/cli.md` §3). A device has its new size a moment after the engine has agreed. Scripts expect it when
//! the command ends, so the command waits for it.

use std::fs::File;
use std::io::{Seek, SeekFrom};
use std::time::Duration;

use palisade_control::bundled_status;
use palisade_os::Deadline;
use palisade_ui::Failure;
use palisade_ui::progress::Progress;

use super::exec::Exec;
use super::objects::Target;
use super::request::Request;
use super::{bring_up, lines, plain};

const RESIZE_TIMEOUT: Duration = Duration::from_secs(10);
const POLL: Duration = Duration::from_millis(20);
const EXIT_UNCHANGED: i32 = 1;

pub fn resize(t: &Target, x: &Exec<'_>, r: &Request) -> Result<i32, Failure> {
    let Some(v) = &t.volume else { return Ok(0) };
    let given = r.scanned.flag("size");
    let configured = v.attach_options.value("size").filter(|_| given.is_none());
    let [resize, check] = lines::resize(v, configured);
    let code = bring_up::chain(&t.view.resource, &[plain::with_extra(resize, r), check], x);
    if code != 0 || x.dry_run() {
        return Ok(code);
    }
    let _shown = Progress::lasting(format!("{}: waiting for the new size", t.view.resource));
    let end = Deadline::after(RESIZE_TIMEOUT);
    while !is_done(&t.view.resource, v.minor) {
        if end.is_over() {
            let (minor, limit) = (v.minor, RESIZE_TIMEOUT.as_secs());
            let why =
                format!("Timed out after {limit} s waiting for /dev/drbd{minor} to report its new size.");
            return Err(Failure::new(EXIT_UNCHANGED, why));
        }
        std::thread::sleep(POLL);
    }
    Ok(0)
}

/// Whether the device is as large as the engine says. A volume that had nothing to grow is at once.
fn is_done(resource: &str, minor: u32) -> bool {
    let Some(bytes) = bytes_of(minor) else { return true };
    let Ok(Some(status)) = bundled_status(resource, RESIZE_TIMEOUT) else { return true };
    let device = status.devices.iter().find(|d| d.minor == minor);
    device.and_then(|d| d.statistics.as_ref()).is_none_or(|s| s.size == bytes / 1024)
}

/// Bytes of a device; none where nothing serves it, as on a Secondary of the bundled engine.
fn bytes_of(minor: u32) -> Option<u64> {
    let kernel = std::fs::read_to_string(format!("/sys/block/drbd{minor}/size"));
    if let Some(sectors) = kernel.ok().and_then(|text| text.trim().parse::<u64>().ok()) {
        return Some(sectors * 512);
    }
    File::open(format!("/dev/drbd{minor}")).ok()?.seek(SeekFrom::End(0)).ok()
}
