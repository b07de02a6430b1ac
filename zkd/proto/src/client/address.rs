//! Parses the standard ZooKeeper connect string, `host:port,host:port/chroot`.

use crate::path;

/// Port used for a host that is listed without one.
const DEFAULT_PORT: u16 = 2181;

/// A parsed connect string: the servers of an ensemble and an optional chroot.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ConnectString {
    /// Hosts and ports, in the order given.
    pub hosts: Vec<(String, u16)>,
    /// Prefix for every path. Empty if there is no chroot.
    pub chroot: String,
}

impl ConnectString {
    /// Parses a connect string. IPv6 addresses must be in brackets.
    ///
    /// # Errors
    /// Returns a message that names the invalid part and the expected form.
    pub fn parse(text: &str) -> Result<Self, String> {
        let (hosts, chroot) = text.find('/').map_or((text, ""), |at| text.split_at(at));
        if !chroot.is_empty() && !path::is_valid(chroot) {
            return Err(format!("invalid chroot path {chroot}"));
        }
        let hosts: Result<Vec<_>, _> = hosts.split(',').map(|one| parse_host(one.trim())).collect();
        Ok(Self {
            hosts: hosts?,
            chroot: chroot.trim_end_matches('/').to_owned(),
        })
    }
}

fn parse_host(text: &str) -> Result<(String, u16), String> {
    let invalid =
        || format!("invalid server address {text:?}: expected HOST:PORT, HOST or [IPv6]:PORT");
    let (host, port) = match text.strip_prefix('[') {
        Some(rest) => rest.split_once(']').ok_or_else(invalid)?,
        None => text.find(':').map_or((text, ""), |at| text.split_at(at)),
    };
    let port = match port.strip_prefix(':') {
        Some(port) => port
            .parse()
            .ok()
            .filter(|port| *port != 0)
            .ok_or_else(invalid)?,
        None if port.is_empty() => DEFAULT_PORT,
        None => return Err(invalid()),
    };
    if host.is_empty() || host.contains(char::is_whitespace) {
        return Err(invalid());
    }
    Ok((host.to_owned(), port))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn connect_strings() {
        for (text, hosts, chroot) in [
            ("a", &[("a", 2181)][..], ""),
            ("a:1,b:2/app/x", &[("a", 1), ("b", 2)], "/app/x"),
            ("[::1]:5, [::2]/", &[("::1", 5), ("::2", 2181)], ""),
        ] {
            let found = ConnectString::parse(text).unwrap();
            let hosts: Vec<_> = hosts.iter().map(|(h, p)| ((*h).to_owned(), *p)).collect();
            assert_eq!(
                (found.hosts, found.chroot.as_str()),
                (hosts, chroot),
                "{text}"
            );
        }
        for text in [
            "", "a:", "a:0", "a:x", "a,,b", "::1", "[::1", "[::1]5", "a//b", "a b:1", "/a",
        ] {
            assert!(ConnectString::parse(text).is_err(), "{text:?}");
        }
    }
}
