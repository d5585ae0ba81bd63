//! TCP ports that no other test of this machine uses, whichever run it belongs to.

use std::net::TcpListener;

/// Who listens here on a port has it, on every loopback address. No node of a test uses this one.
const CLAIMS: &str = "127.0.0.10";
/// Below the ports that the kernel gives to outgoing connections.
const RANGE: std::ops::Range<u16> = 20_000..32_000;

/// A port that belongs to this process until it ends.
pub fn claim() -> u16 {
    // Tests that run side by side begin apart.
    let first = std::process::id() as usize % RANGE.len();
    let mut ports = RANGE.cycle().skip(first).take(RANGE.len());
    let listener = ports.find_map(|port| TcpListener::bind((CLAIMS, port)).ok()).unwrap();
    let port = listener.local_addr().unwrap().port();
    std::mem::forget(listener);
    port
}
