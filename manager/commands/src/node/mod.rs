//! `palisade node`: commands about one server and everything on it. Each has a file of its name.

pub mod add;
pub mod catch_up;
pub mod forget;
pub mod maintenance;
pub mod remove;
pub mod replace;
pub mod set;
mod site;
