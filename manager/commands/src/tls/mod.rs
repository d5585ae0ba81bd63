//! `palisade cluster tls`: certificates for encrypted connections, where there is no authority that makes them.
//!
//! | module | what it does |
//! | --- | --- |
//! | [`issue`] | `init` and `renew`: a certificate for each node |
//! | [`show`] | until when they hold |
//!
//! A node makes its own private key, which never leaves it, if it is reached by ssh. For others the key is made here.
//!
//! [`palisade_node::tls`] has the files. Other commands get certificates for their nodes from [`palisade_remote::certificates`].

pub mod issue;
pub mod show;
