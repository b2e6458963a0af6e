//! Loopback ports for servers that tests start.
//!
//! Invariant: a port lies below the kernel's ephemeral range and stays reserved until the process
//! ends, so neither a client nor another test takes it while its server is starting or down.

use std::hash::BuildHasher as _;
use std::net::{Ipv4Addr, TcpListener, UdpSocket};
use std::ops::Range;

/// `N` consecutive ports for a server that ends with the test.
pub fn reserve<const N: usize>() -> [u16; N] {
    reserve_in(&(20_000..30_000))
}

/// Like [`reserve`], for a shared server.
/// It outlives the reservation, so it has a range of its own.
pub fn reserve_shared<const N: usize>() -> [u16; N] {
    reserve_in(&(30_000..32_700))
}

fn reserve_in<const N: usize>(range: &Range<u16>) -> [u16; N] {
    loop {
        let random = std::hash::RandomState::new().hash_one(()) as usize;
        let first = usize::from(range.start) + random % (range.len() - N);
        let ports = std::array::from_fn(|index| u16::try_from(first + index).unwrap());

        // Holding the UDP port of the same number is the reservation. The TCP port is bound only to
        // check that it is free, and is released for the server.
        let claim = |port| {
            let claim = UdpSocket::bind((Ipv4Addr::LOCALHOST, port)).ok()?;
            TcpListener::bind((Ipv4Addr::LOCALHOST, port)).ok()?;
            Some(claim)
        };
        if let Some(claims) = ports.map(claim).into_iter().collect::<Option<Vec<_>>>() {
            // The sockets stay open until the process ends.
            claims.leak();
            return ports;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_reserved_port_is_not_handed_out_again() {
        let range = 19_000..19_041;
        let ports = (0..30).map(|_| reserve_in::<1>(&range));
        assert_eq!(ports.collect::<std::collections::BTreeSet<_>>().len(), 30);
    }
}
