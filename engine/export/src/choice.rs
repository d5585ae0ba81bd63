//! Which backend carries the devices of an engine.

use crate::carried::Carrier;
use crate::fuse::Fuse;
use crate::kernel_nbd::{self, Nbd};
use crate::ublk::{self, Ublk, Unavailable};
use crate::{BackendKind, DeviceParams};

impl BackendKind {
    /// What is to carry devices. `wanted` is the value of `PALISADE_DEVICE`; `rings` tells whether the engine carries out
    /// [`RingCommand`](crate::RingCommand)s. The log says why it is not ublk, unless that was not wanted.
    ///
    /// Modules are loaded if need be, and the driver is asked: call it on a thread.
    #[must_use]
    pub fn choose(wanted: Option<&str>, rings: bool) -> Self {
        let ublk = || if rings { ublk::probe() } else { Err(Unavailable::NoIoUring) };
        let (kind, why) = decide(wanted, ublk, kernel_nbd::is_available);
        match why {
            Some(why) if wanted == Some("ublk") => tracing::warn!("Using {kind} for block devices: {why}."),
            Some(why) => tracing::info!("Using {kind} for block devices: {why}."),
            None => {}
        }
        kind
    }

    /// What is to carry the device of a view. That is never ublk, whose requests come through the engine's ring. Call it
    /// on a thread.
    #[must_use]
    pub fn for_views(wanted: Option<&str>) -> Self {
        without_ublk(|| wanted != Some("fuse") && kernel_nbd::is_available())
    }

    /// Whether no other one is tried where this one has failed.
    #[must_use]
    pub const fn is_last(self) -> bool {
        matches!(self, Self::FuseLoop)
    }

    /// The one to try where this one has failed. Call it on a thread.
    #[must_use]
    pub fn next(self) -> Option<Self> {
        match self {
            Self::Ublk => Some(without_ublk(kernel_nbd::is_available)),
            Self::KernelNbd => Some(Self::FuseLoop),
            Self::FuseLoop => None,
        }
    }

    /// Takes from the kernel what dead engines left for a minor, in whichever way they carried it: this engine may have
    /// another one.
    pub(crate) fn clean_up(params: &DeviceParams) {
        crate::guard::clean_up(params);
        Ublk::clean_up(params);
        Nbd::clean_up(params);
        Fuse::clean_up(params);
    }
}

/// Decides; if it is not ublk although that could be, also why. `ublk` gives the features of the driver, or why it is of
/// no use, and `nbd` whether the kernel's client is.
fn decide(
    wanted: Option<&str>,
    ublk: impl FnOnce() -> Result<u64, Unavailable>,
    nbd: impl FnOnce() -> bool,
) -> (BackendKind, Option<Unavailable>) {
    let why = match wanted {
        Some("nbd") => {
            // That loads the module. If it fails, so does the first device, which logs the reason and falls back.
            nbd();
            return (BackendKind::KernelNbd, None);
        }
        Some("fuse") => return (BackendKind::FuseLoop, None),
        _ => match ublk() {
            Ok(features) if wanted == Some("ublk") || ublk::resizes(features) => {
                return (BackendKind::Ublk, None);
            }
            Ok(_) => Unavailable::CannotGrow,
            Err(why) => why,
        },
    };
    (without_ublk(nbd), Some(why))
}

fn without_ublk(nbd: impl FnOnce() -> bool) -> BackendKind {
    if nbd() { BackendKind::KernelNbd } else { BackendKind::FuseLoop }
}

#[cfg(test)]
mod tests {
    use super::*;
    use BackendKind::{FuseLoop, KernelNbd, Ublk};

    #[test]
    fn ublk_is_taken_where_its_devices_can_grow() {
        let missing = || Err(Unavailable::NoModule);
        let (old, new) = (|| Ok(ublk::NEEDED), || Ok(ublk::NEEDED | ublk::F_UPDATE_SIZE));
        let kind =
            |wanted, driver: &dyn Fn() -> Result<u64, Unavailable>, nbd| decide(wanted, driver, || nbd).0;
        // The value, and what comes of it: without the driver, with an old one, with a new one.
        let table = [
            (None, [KernelNbd, KernelNbd, Ublk]),
            (Some(""), [KernelNbd, KernelNbd, Ublk]),
            (Some("ublk"), [KernelNbd, Ublk, Ublk]),
            (Some("nbd"), [KernelNbd; 3]),
            (Some("fuse"), [FuseLoop; 3]),
        ];
        for (wanted, kinds) in table {
            let found = [kind(wanted, &missing, true), kind(wanted, &old, true), kind(wanted, &new, true)];
            assert_eq!(found, kinds, "{wanted:?}");
        }
        // Without the kernel's client.
        assert_eq!([kind(None, &missing, false), kind(None, &old, false)], [FuseLoop; 2]);
        assert_eq!(kind(None, &new, false), Ublk);

        // Who chose nbd or FUSE is told nothing, and no other module is loaded for it.
        let asked = || -> Result<u64, Unavailable> { panic!("the driver was asked") };
        let mut is_loaded = false;
        assert!(matches!(
            decide(Some("nbd"), asked, || std::mem::replace(&mut is_loaded, true)),
            (KernelNbd, None)
        ));
        assert!(is_loaded);
        assert!(matches!(decide(Some("fuse"), asked, || panic!("the client was asked")), (FuseLoop, None)));
        assert!(matches!(decide(None, new, || true), (Ublk, None)));
        assert!(matches!(decide(None, missing, || true).1, Some(Unavailable::NoModule)));
        assert!(decide(None, old, || true).1.is_some_and(|why| why.to_string().contains("6.16")));
    }
}
