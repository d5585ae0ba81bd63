//! A value that knows whether it may have changed, which spares each write the comparison of two superblocks.

use std::ops::{Deref, DerefMut};

#[derive(Clone, Debug)]
pub(crate) struct Watched<T> {
    value: T,
    is_touched: bool,
}

impl<T> Watched<T> {
    pub fn new(value: T) -> Self {
        Self { value, is_touched: true }
    }

    /// Whether it was borrowed mutably since the last call.
    pub fn take_touched(&mut self) -> bool {
        std::mem::take(&mut self.is_touched)
    }
}

impl<T> Deref for Watched<T> {
    type Target = T;

    fn deref(&self) -> &T {
        &self.value
    }
}

impl<T> DerefMut for Watched<T> {
    fn deref_mut(&mut self) -> &mut T {
        self.is_touched = true;
        &mut self.value
    }
}
