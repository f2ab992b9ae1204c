//! Networks: address prefixes such as `192.0.2.0/24`.

use std::fmt;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::str::FromStr;

use serde::{Deserialize, Serialize};

/// An address prefix. Bits past the length are zero.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct Prefix {
    address: IpAddr,
    length: u8,
}

/// A text or a pair that is no address prefix.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("expected an address prefix such as 192.0.2.0/24 or 2001:db8::/32, got {got:?}")]
pub struct PrefixError {
    got: String,
}

impl Prefix {
    /// A prefix of `length` bits; bits of the address past it are cleared.
    ///
    /// # Errors
    /// When `length` is over 32 (IPv4) or 128 (IPv6).
    pub fn new(address: IpAddr, length: u8) -> Result<Self, PrefixError> {
        match mask(address, length) {
            Some(address) => Ok(Self { address, length }),
            None => Err(PrefixError { got: format!("{address}/{length}") }),
        }
    }

    /// The first address of the prefix.
    pub fn address(&self) -> IpAddr {
        self.address
    }

    /// The number of leading bits that count.
    pub fn length(&self) -> u8 {
        self.length
    }
}

impl FromStr for Prefix {
    type Err = PrefixError;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let error = || PrefixError { got: text.chars().take(80).collect() };
        let (address, length) = text.split_once('/').ok_or_else(error)?;
        let address: IpAddr = address.parse().map_err(|_| error())?;
        let length: u8 = length.parse().map_err(|_| error())?;
        Prefix::new(address, length).map_err(|_| error())
    }
}

impl fmt::Display for Prefix {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.address, self.length)
    }
}

impl TryFrom<String> for Prefix {
    type Error = PrefixError;

    fn try_from(text: String) -> Result<Self, Self::Error> {
        text.parse()
    }
}

impl From<Prefix> for String {
    fn from(prefix: Prefix) -> Self {
        prefix.to_string()
    }
}

/// The address with all bits past `length` cleared; `None` when it has fewer.
pub fn mask(address: IpAddr, length: u8) -> Option<IpAddr> {
    let length = u32::from(length);
    match address {
        IpAddr::V4(v4) => {
            let unused = 32u32.checked_sub(length)?;
            let kept = u32::MAX.checked_shl(unused).unwrap_or(0);
            Some(IpAddr::V4(Ipv4Addr::from_bits(v4.to_bits() & kept)))
        }
        IpAddr::V6(v6) => {
            let unused = 128u32.checked_sub(length)?;
            let kept = u128::MAX.checked_shl(unused).unwrap_or(0);
            Some(IpAddr::V6(Ipv6Addr::from_bits(v6.to_bits() & kept)))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bad_prefixes_are_refused_and_good_ones_come_back() {
        for text in ["10.0.0.0", "10.0.0.0/33", "::/129", "x/8", "10.0.0.0/-1"] {
            assert!(text.parse::<Prefix>().is_err(), "{text}");
        }
        let prefix: Prefix = "10.1.2.3/8".parse().unwrap();
        assert_eq!((prefix.address(), prefix.length()), ("10.0.0.0".parse().unwrap(), 8));
        let encoded = crate::encoding::encode(&prefix);
        assert_eq!(crate::encoding::decode::<Prefix>(&encoded).unwrap(), prefix);
    }
}
