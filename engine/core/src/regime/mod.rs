//! A volume follows its roster where one is in force, and DRBD's inference otherwise. Code that both use asks the [`Regime`].

mod inference;
pub(crate) mod interface;
mod roster;

use crate::core::Core;
use crate::types::VolumeNr;
use inference::ByInference;
use interface::Regime;
use roster::ByRoster;

impl Core {
    pub(crate) fn regime(&self, v: VolumeNr) -> &'static dyn Regime {
        match self.devs.get(&v) {
            Some(d) if d.agreement.is_in_force() => &ByRoster,
            _ => &ByInference,
        }
    }
}
