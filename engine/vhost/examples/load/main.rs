//! A virtio-blk driver without a virtual machine, for `bench/kernel --guest`. It prints its requests per second.

mod driver;

use driver::{Driver, QUEUE_SIZE, Result};
use std::time::{Duration, Instant};
use virtio_bindings::virtio_blk::{VIRTIO_BLK_T_IN, VIRTIO_BLK_T_OUT};

const USAGE: &str = "usage: load SOCKET read|write REQUEST_BYTES DEPTH DISK_BYTES SECONDS";
/// Requests are not counted at first, while an emulator translates the server's code.
const RAMP_TIME: Duration = Duration::from_secs(1);

fn main() -> Result<()> {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let [socket, verb, len, depth, disk_bytes, seconds] = &arguments[..] else { return Err(USAGE.into()) };
    let (len, depth, disk_bytes): (u32, u16, u64) = (len.parse()?, depth.parse()?, disk_bytes.parse()?);
    let duration = Duration::from_secs(seconds.parse()?);
    let kind = match verb.as_str() {
        "read" => VIRTIO_BLK_T_IN,
        "write" => VIRTIO_BLK_T_OUT,
        _ => return Err(USAGE.into()),
    };
    let blocks = disk_bytes.checked_div(len.into()).filter(|blocks| *blocks > 0).ok_or(USAGE)?;
    if !(1..=QUEUE_SIZE / 3).contains(&depth) {
        return Err(format!("invalid depth {depth}: expected 1 to {}", QUEUE_SIZE / 3).into());
    }
    let mut driver = Driver::connect(socket, u64::from(depth) * u64::from(len))?;
    // A prime stride visits every block once, each far from the previous one.
    let mut block = 0;
    let mut submit = |driver: &mut Driver, slot| {
        block = (block + 1_000_003) % blocks;
        driver.submit(slot, kind, block * u64::from(len), len)
    };
    (0..depth).try_for_each(|slot| submit(&mut driver, slot))?;
    let (start, mut count) = (Instant::now() + RAMP_TIME, 0_u32);
    while start.elapsed() < duration {
        let slot = driver.complete()?;
        count += u32::from(Instant::now() >= start);
        submit(&mut driver, slot)?;
    }
    println!("{}", f64::from(count) / start.elapsed().as_secs_f64());
    (0..depth).try_for_each(|_| driver.complete().map(drop))
}
