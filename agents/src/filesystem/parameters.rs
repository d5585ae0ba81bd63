//! The parameters and the meta-data of `ocf:palisade:Filesystem`.

use crate::description::{Definition, Description, Kind, operations, optional, required};

pub const DEVICE: Definition =
    required("device", "Block device", "A path, UUID=..., LABEL=..., -U UUID or -L LABEL.");
pub const DIRECTORY: Definition =
    required("directory", "Mount point", "The mount point. It is created if it is missing.");
pub const FSTYPE: Definition =
    optional("fstype", Kind::String, "auto", "Type", "The type of the file system, such as ext4 or xfs.");
pub const OPTIONS: Definition =
    optional("options", Kind::String, "", "Mount options", "Options for mount -o, separated by commas.");
pub const RUN_FSCK: Definition = optional(
    "run_fsck",
    Kind::String,
    "auto",
    "When to run fsck",
    "Run fsck before mounting: force (always), no (never), or auto (if fstype is ext2, vfat, exfat or \
     minix).",
);
pub const FORCE_UNMOUNT: Definition = optional(
    "force_unmount",
    Kind::String,
    "true",
    "Terminate users",
    "With true or safe, a stop terminates the processes that use the file system. With false, it waits \
     for them until its timeout.",
);
pub const SIGNAL_DELAY: Definition = optional(
    "signal_delay",
    Kind::Integer,
    "1",
    "Seconds before SIGKILL",
    "The longest time between SIGTERM and SIGKILL, in seconds.",
);
pub const FORCE_CLONES: Definition = optional(
    "force_clones",
    Kind::Boolean,
    "false",
    "Allow a clone",
    "Allow a clone of a type other than gfs2 and ocfs2. This destroys the data if the nodes share the \
     device.",
);

pub const UNSUPPORTED: &str = "\
    statusfile_prefix fast_stop=false term_signals=TERM kill_signals=KILL";

pub const DESCRIPTION: Description<'static> = Description {
    name: "Filesystem",
    short: "Mounts the file system of a block device",
    long: "Mounts an existing file system. The monitor fails if it is aborted, shut down or read-only, but \
           not if it is full or slow. A stop also unmounts its copies in other mount namespaces.",
    parameters: &[
        &DEVICE,
        &DIRECTORY,
        &FSTYPE,
        &OPTIONS,
        &RUN_FSCK,
        &FORCE_UNMOUNT,
        &SIGNAL_DELAY,
        &FORCE_CLONES,
    ],
    operations: &operations(60, 5),
};
