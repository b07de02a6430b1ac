//! The `ip` scheme: matches addresses against ACL expressions and formats them as Java does.
//!
//! An expression is an address with an optional `/bits` prefix length. Addresses of different
//! families never match, and an IPv4 address embedded in an IPv6 address is rejected. Apache
//! counterpart: `IPAuthenticationProvider`.

use std::net::{IpAddr, Ipv6Addr};

/// Formats an address like Java's `getHostAddress` (IPv6 without `::`). An IPv4 peer on a
/// dual-stack socket is formatted as IPv4.
#[must_use]
pub(crate) fn canonical_address(address: IpAddr) -> String {
    match address.to_canonical() {
        IpAddr::V4(v4) => v4.to_string(),
        IpAddr::V6(v6) => {
            let segments = v6.segments().map(|segment| format!("{segment:x}"));
            segments.join(":")
        }
    }
}

/// Returns true if `expression` is a valid `ip` id for an ACL.
pub(super) fn is_valid_expression(expression: &str) -> bool {
    parse_cidr(expression).is_some()
}

/// Size of an address range: whether it is IPv4, and the length of its prefix in bits.
type RangeSize = (bool, u32);

/// The permissions that the `ip` entries of an ACL give to address ranges.
#[derive(Debug)]
pub(super) struct RangePermissions(Box<[(AddressRange, i32)]>);

/// The size of a range, and its prefix.
type AddressRange = (RangeSize, [u8; 16]);

impl RangePermissions {
    /// Parses pairs of an expression and its permissions. An invalid expression grants nothing.
    pub(super) fn new<'a>(entries: impl Iterator<Item = (&'a str, i32)>) -> Self {
        let mut ranges = Vec::from_iter(entries.filter_map(|(expression, perms)| {
            let (address, bits) = parse_cidr(expression)?;
            Some((((address.is_ipv4(), bits), prefix(address, bits)), perms))
        }));
        sort_and_merge(&mut ranges, |range| *range);
        Self(ranges.as_slice().into())
    }

    /// Returns the permissions of `address`, which [`canonical_address`] has formatted. This takes
    /// one search for each size of range, of which there are at most 162.
    pub(super) fn perms_of(&self, address: &str) -> i32 {
        let mut rest = &self.0[..];
        let Some((address, _)) = rest.first().and_then(|_| parse_cidr(address)) else {
            return 0;
        };

        let mut perms = 0;
        while let Some(&((size, _), _)) = rest.first() {
            let (of_size, larger) =
                rest.split_at(rest.partition_point(|(range, _)| range.0 == size));
            rest = larger;
            if size.0 == address.is_ipv4() {
                let own = prefix(address, size.1);
                let found = of_size.binary_search_by_key(&own, |(range, _)| range.1);
                perms |= found.map_or(0, |at| of_size[at].1);
            }
        }
        perms
    }
}

/// Sorts `grants` by the `key` of their subjects, and combines the permissions of equal ones.
pub(super) fn sort_and_merge<T, K: Ord>(grants: &mut Vec<(T, i32)>, key: impl Fn(&T) -> K) {
    grants.sort_unstable_by_key(|(subject, _)| key(subject));
    grants.dedup_by(|later, kept| {
        let is_same = key(&later.0) == key(&kept.0);
        if is_same {
            kept.1 |= later.1;
        }
        is_same
    });
}

/// Returns the number that the first `bits` of `address` form.
fn prefix(address: IpAddr, bits: u32) -> [u8; 16] {
    let (number, width) = match address {
        IpAddr::V4(v4) => (u128::from(v4.to_bits()), 32),
        IpAddr::V6(v6) => (v6.to_bits(), 128),
    };
    number.unbounded_shr(width - bits).to_ne_bytes()
}

/// Parses `address[/bits]` into the address and its prefix length.
fn parse_cidr(expression: &str) -> Option<(IpAddr, u32)> {
    let (address, bits) = match expression.split_once('/') {
        Some((address, bits)) => (address, Some(bits)),
        None => (expression, None),
    };
    let address = parse_v4(address).or_else(|| parse_v6(address))?;
    let width = if address.is_ipv4() { 32 } else { 128 };
    let bits = match bits {
        None => width,
        Some(text) => text.parse().ok().filter(|bits| *bits <= width)?,
    };
    Some((address, bits))
}

/// Parses four decimal octets. As with Java's `parseInt`, a leading zero does not mean octal.
fn parse_v4(text: &str) -> Option<IpAddr> {
    let mut octets = [0_u8; 4];
    let mut parts = text.split('.');
    for octet in &mut octets {
        *octet = parts.next()?.parse().ok()?;
    }
    parts.next().is_none().then(|| octets.into())
}

fn parse_v6(text: &str) -> Option<IpAddr> {
    let address: Ipv6Addr = text.parse().ok()?;
    (address.to_ipv4_mapped().is_none() && !text.contains('.')).then_some(address.into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn formats_addresses_like_java() {
        for (address, expected) in [
            ("127.0.0.1", "127.0.0.1"),
            ("::1", "0:0:0:0:0:0:0:1"),
            ("::ffff:10.0.0.1", "10.0.0.1"),
            ("fe80::1:2", "fe80:0:0:0:0:0:1:2"),
        ] {
            assert_eq!(canonical_address(address.parse().unwrap()), expected);
        }
    }

    #[test]
    fn expressions() {
        for good in [
            "127.0.0.1",
            "10.0.0.0/8",
            "0.0.0.0/0",
            "::1",
            "2001:db8::/32",
            "1:2:3:4:5:6:7:8/128",
        ] {
            assert!(is_valid_expression(good), "{good}");
        }
        for bad in [
            "",
            "1.2.3",
            "1.2.3.4.5",
            "256.0.0.1",
            "1.2.3.4/33",
            "1.2.3.4/-1",
            "1.2.3.4/",
            "::1/129",
            "::ffff:1.2.3.4",
            "::1/x",
            "localhost",
        ] {
            assert!(!is_valid_expression(bad), "{bad}");
        }
    }

    fn matches(address: &str, expression: &str) -> bool {
        let ranges = RangePermissions::new([(expression, 1)].into_iter());
        ranges.perms_of(address) == 1
    }

    #[test]
    fn overlapping_ranges_add_up() {
        let entries = [
            ("10.0.0.0/8", 1),
            ("10.9.9.9/8", 2),
            ("10.1.0.0/16", 4),
            ("::/8", 8),
        ];
        let ranges = RangePermissions::new(entries.into_iter());
        let perms = ["10.1.2.3", "10.2.0.0", "0.0.0.1"].map(|address| ranges.perms_of(address));
        assert_eq!(perms, [7, 3, 0]);
    }

    #[test]
    fn masks() {
        assert!(matches("10.1.2.3", "10.0.0.0/8"));
        assert!(!matches("11.1.2.3", "10.0.0.0/8"));
        assert!(matches("11.1.2.3", "10.0.0.0/0"));
        assert!(matches("1.2.3.4", "1.2.3.4"));
        assert!(matches("2001:db8:0:0:0:0:0:1", "2001:db8::/32"));
        assert!(!matches("2001:db9:0:0:0:0:0:1", "2001:db8::/32"));
        assert!(matches("2001:db9:0:0:0:0:0:1", "::/0"));
        assert!(!matches("1.2.3.4", "::/0"), "families never mix");
        assert!(!matches("0:0:0:0:0:0:0:1", "0.0.0.0/0"));
    }
}
