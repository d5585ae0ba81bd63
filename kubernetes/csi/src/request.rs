//! Validates the fields that several calls have.

use std::path::{Component, PathBuf};

use tonic::Status;

use crate::Result;
use crate::proto::volume_capability::AccessType;
use crate::proto::volume_capability::access_mode::Mode;
use crate::proto::{CapacityRange, VolumeCapability};

const MIB: i64 = 1 << 20;
const BLOCK_BYTES: i64 = 4096;
const BYTES_MAX: i64 = 1 << 50;

/// What a volume is created for.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Access {
    Ext4,
    Xfs,
    Block,
    /// Two nodes can use it at once, for live migration.
    SharedBlock,
}

impl Access {
    const ALL: [Self; 4] = [Self::Ext4, Self::Xfs, Self::Block, Self::SharedBlock];

    pub fn word(self) -> &'static str {
        match self {
            Self::Ext4 => "ext4",
            Self::Xfs => "xfs",
            Self::Block => "block",
            Self::SharedBlock => "shared-block",
        }
    }

    pub fn from_word(word: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|access| access.word() == word)
    }

    pub fn has_filesystem(self) -> bool {
        matches!(self, Self::Ext4 | Self::Xfs)
    }

    /// mkfs needs so much for a journal.
    pub fn bytes_min(self) -> i64 {
        match self {
            Self::Ext4 => 16 * MIB,
            Self::Xfs => 300 * MIB,
            Self::Block | Self::SharedBlock => MIB,
        }
    }

    /// The first that allows all capabilities. A copy has the file system of its source.
    pub fn choose(capabilities: &[VolumeCapability], source: Option<Self>) -> Result<Self> {
        let suits = |access: &Self| !access.has_filesystem() || source.is_none_or(|source| source == *access);
        Self::ALL.into_iter().filter(suits).find(|access| access.allows(capabilities)).ok_or_else(|| {
            let source = source.map_or_default(|source| format!("; the source is {}", source.word()));
            Status::invalid_argument(format!(
                "unsupported capabilities: use ext4 or xfs with ReadWriteOnce, or a block volume with ReadWriteOnce or ReadWriteMany{source}"
            ))
        })
    }

    pub fn allows(self, capabilities: &[VolumeCapability]) -> bool {
        capabilities.iter().all(|capability| match (&capability.access_type, mode(capability)) {
            (Some(AccessType::Mount(mount)), Mode::SingleNodeWriter | Mode::SingleNodeReaderOnly) => {
                self.has_filesystem() && (mount.fs_type.is_empty() || mount.fs_type == self.word())
            }
            (Some(AccessType::Block(_)), Mode::SingleNodeWriter) => !self.has_filesystem(),
            (Some(AccessType::Block(_)), Mode::MultiNodeMultiWriter) => self == Self::SharedBlock,
            _ => false,
        })
    }

    /// The specification has a different code for each call.
    pub fn check(self, capabilities: &[VolumeCapability], code: tonic::Code) -> Result<()> {
        let why = || {
            Status::new(
                code,
                format!("the volume was created as {}, which lacks this capability", self.word()),
            )
        };
        self.allows(capabilities).then_some(()).ok_or_else(why)
    }
}

pub fn mode(capability: &VolumeCapability) -> Mode {
    capability.access_mode.map_or(Mode::Unknown, |access| access.mode())
}

pub fn missing(field: &str) -> Status {
    Status::invalid_argument(format!("{field} is missing"))
}

pub fn required(field: &str, value: &str) -> Result<String> {
    if value.is_empty() { Err(missing(field)) } else { Ok(value.to_owned()) }
}

pub fn check_complete(capabilities: &[VolumeCapability]) -> Result<()> {
    let is_incomplete = |one: &VolumeCapability| one.access_type.is_none() || one.access_mode.is_none();
    if capabilities.is_empty() || capabilities.iter().any(is_incomplete) {
        return Err(missing("a volume capability, or its access type or mode,"));
    }
    Ok(())
}

pub fn path(field: &str, value: &str) -> Result<PathBuf> {
    let path = PathBuf::from(required(field, value)?);
    let has_dots = path.components().any(|part| part == Component::ParentDir);
    if !path.is_absolute() || path.file_name().is_none() || has_dots || value.contains('\0') {
        return Err(Status::invalid_argument(format!(
            "{field} must be an absolute path below /, without '..'"
        )));
    }
    Ok(path)
}

impl CapacityRange {
    pub fn contains(self, bytes: i64) -> bool {
        self.required_bytes <= bytes && (self.limit_bytes == 0 || bytes <= self.limit_bytes)
    }

    /// The size of a volume in this range. `default` applies if no size is required.
    pub fn choose(self, min: i64, default: i64) -> Result<i64> {
        let Self { required_bytes, limit_bytes } = self;
        if required_bytes < 0 || !self.contains(required_bytes) {
            return Err(Status::invalid_argument(
                "a capacity is negative, or the limit is below the required size",
            ));
        }
        let wanted = match (required_bytes, limit_bytes) {
            (0, 0) => default,
            (0, _) => default.min(limit_bytes / BLOCK_BYTES * BLOCK_BYTES),
            _ => required_bytes,
        };
        let bytes = (wanted.max(min).min(BYTES_MAX) + BLOCK_BYTES - 1) / BLOCK_BYTES * BLOCK_BYTES;
        let why = || {
            Status::out_of_range(format!("the size must be a multiple of 4 KiB from {min} bytes to 1 PiB"))
        };
        self.contains(bytes).then_some(bytes).ok_or_else(why)
    }
}

#[cfg(test)]
mod tests {
    use tonic::Code::{InvalidArgument, OutOfRange};

    use super::*;

    #[test]
    fn a_size_is_within_its_range() {
        for (required_bytes, limit_bytes, expected) in [
            (0, 0, Ok(8 * MIB)),
            (1, 0, Ok(MIB)),
            (MIB + 1, 0, Ok(MIB + 4096)),
            (0, 2 * MIB + 1, Ok(2 * MIB)),
            (MIB + 1, MIB + 2, Err(OutOfRange)),
            (0, 1, Err(OutOfRange)),
            (i64::MAX, 0, Err(OutOfRange)),
            (2, 1, Err(InvalidArgument)),
            (0, i64::MIN, Err(InvalidArgument)),
        ] {
            let range = CapacityRange { required_bytes, limit_bytes };
            assert_eq!(range.choose(MIB, 8 * MIB).map_err(|status| status.code()), expected, "{range:?}");
        }
    }
}
