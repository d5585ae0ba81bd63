//! Block devices as backing disks. They need root and `/dev/loop-control`.

use super::Node;
use std::os::fd::AsRawFd;
use std::path::{Path, PathBuf};
use std::process::Command as Process;

/// A loop device over the disk of a node, which takes the disk's place.
pub struct Loop(pub PathBuf);

impl Loop {
    pub fn under(node: &mut Node, block: u32) -> Self {
        let block = block.to_string();
        let options = ["--find", "--show", "--direct-io=on", "--sector-size", &block];
        let made =
            Process::new("losetup").args(options).arg(&node.disk).output().expect("this test needs losetup");
        assert!(
            made.status.success(),
            "this test needs root and a free loop device: {}",
            String::from_utf8_lossy(&made.stderr)
        );
        node.disk = PathBuf::from(String::from_utf8(made.stdout).unwrap().trim());
        Self(node.disk.clone())
    }

    pub fn queue(&self, name: &str) -> PathBuf {
        Path::new("/sys/block").join(self.0.file_name().unwrap()).join("queue").join(name)
    }

    /// Bytes written to it so far.
    pub fn written(&self) -> u64 {
        let stat = std::fs::read_to_string(self.queue("../stat")).unwrap();
        512 * stat.split_whitespace().nth(6).unwrap().parse::<u64>().unwrap()
    }
}

impl Drop for Loop {
    fn drop(&mut self) {
        let _ = Process::new("losetup").arg("-d").arg(&self.0).status();
        // A queue limit that a test set stays when the file is detached. It ends with the loop device.
        const LOOP_CTL_REMOVE: libc::Ioctl = 0x4c81;
        let number =
            self.0.to_str().and_then(|path| path.strip_prefix("/dev/loop")?.parse::<libc::c_int>().ok());
        if let (Ok(control), Some(number)) = (std::fs::File::open("/dev/loop-control"), number) {
            // SAFETY: no pointers.
            unsafe { libc::ioctl(control.as_raw_fd(), LOOP_CTL_REMOVE, number) };
        }
    }
}

/// The output of a program that has to succeed.
pub fn run(program: &str, args: &[&str]) -> String {
    let out = Process::new(program).args(args).output().unwrap();
    assert!(out.status.success(), "{program} {args:?}: {out:?}");
    String::from_utf8(out.stdout).unwrap().trim().to_owned()
}
