//! The packet that announces the restart of an engine. It is not DRBD's: a node sends it only after [`ConnFlags::RESTART`] was
//! agreed.

#[cfg(doc)]
use crate::ConnFlags;
use crate::body::{any, layout, numbered_field};

/// What the packet means.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
#[repr(u32)]
pub enum RestartStep {
    /// The sender is about to restart.
    #[default]
    Planned,
    /// The sender keeps running after all.
    Cancelled,
    /// The receiver must not restart now. A peer that agrees sends nothing.
    Denied,
}

impl RestartStep {
    /// Every step, by its number.
    pub const ALL: [Self; 3] = [Self::Planned, Self::Cancelled, Self::Denied];
}

numbered_field!(RestartStep);

layout! {
    /// P_RESTART.
    #[derive(Default)]
    Restart: 8 bytes, pad 4, check any;
    {
        /// The meaning.
        step: RestartStep,
    }
}
