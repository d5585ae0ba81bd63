//! An IP network in CIDR notation.

use std::net::IpAddr;

use anyhow::Result;
use serde::{Deserialize, Serialize};

/// A network, such as `10.0.1.0/24`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Network {
    pub address: IpAddr,
    pub bits: u32,
}

impl std::str::FromStr for Network {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let why = || format!("invalid network '{text}'; use CIDR notation, such as 10.0.1.0/24");
        let (address, bits) = text.split_once('/').ok_or_else(why)?;
        let address: IpAddr = address.parse().map_err(|_| why())?;
        let bits = bits.parse().map_err(|_| why())?;
        if bits > if address.is_ipv4() { 32 } else { 128 } { Err(why()) } else { Ok(Self { address, bits }) }
    }
}

impl Network {
    pub fn has(self, address: IpAddr) -> bool {
        let number = |address: IpAddr| match address {
            IpAddr::V4(v4) => u128::from(v4.to_bits()) << 96,
            IpAddr::V6(v6) => v6.to_bits(),
        };
        let mask = u128::MAX.checked_shl(128 - self.bits).unwrap_or(0);
        address.is_ipv4() == self.address.is_ipv4() && (number(address) ^ number(self.address)) & mask == 0
    }
}
