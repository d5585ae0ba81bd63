//! `drbdmeta` as its users see it: what the reference printed and wrote, what it does not do, and that
//! the packaged tool reads what is written here.

mod cases;
mod common;
mod loops;
mod more;
mod transcript;
