//! The packet that announces the restart of an engine. It is not DRBD's: a node sends it only after [`ConnFlags::RESTART`] was
//! agreed.

#[cfg(doc)]
use crate::ConnFlags;
use crate::body::{any, layout, numbered_field};

/// What the packet means.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
#[repr(u32)]
pub enum RestartStep {
    /// The sender wants to restart, and waits for one of the three verdicts.
    #[default]
    Planned,
    /// The sender keeps running after all.
    Cancelled,
    /// The receiver may restart.
    Granted,
    /// It has to wait for the restart of another node.
    Busy,
    /// The sender is Primary, and cannot do without the receiver.
    Needed,
}

impl RestartStep {
    /// Every step, by its number.
    pub const ALL: [Self; 5] = [Self::Planned, Self::Cancelled, Self::Granted, Self::Busy, Self::Needed];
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
