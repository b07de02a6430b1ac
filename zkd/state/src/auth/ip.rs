//! The `ip` scheme: matches addresses against ACL expressions and formats them as Java does.
//!
//! An expression is an address with an optional `/bits` prefix length. Addresses of different
//! families never match, and an IPv4 address embedded in an IPv6 address is rejected. Apache
//! counterpart: `IPAuthenticationProvider`.

use std::net::{IpAddr, Ipv6Addr};

/// Formats an address like Java's `getHostAddress` (IPv6 without `::`). An IPv4 peer on a
/// dual-stack socket is formatted as IPv4.
#[must_use]
pub fn canonical_address(address: IpAddr) -> String {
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

/// Returns true if `address`, formatted by [`canonical_address`], is in the range of `expression`.
pub(super) fn matches(address: &str, expression: &str) -> bool {
    let (Some((address, _)), Some((range, bits))) = (parse_cidr(address), parse_cidr(expression))
    else {
        return false;
    };
    match (address, range) {
        (IpAddr::V4(a), IpAddr::V4(r)) => {
            same_prefix(u128::from(a.to_bits()), u128::from(r.to_bits()), 32 - bits)
        }
        (IpAddr::V6(a), IpAddr::V6(r)) => same_prefix(a.to_bits(), r.to_bits(), 128 - bits),
        _ => false,
    }
}

fn same_prefix(a: u128, b: u128, ignored_bits: u32) -> bool {
    (a ^ b).checked_shr(ignored_bits).unwrap_or(0) == 0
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
