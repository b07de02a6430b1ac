//! Determines which server `zkd status` queries, from an address or a `zoo.cfg`.

use std::fmt;
use std::net::{IpAddr, SocketAddr};
use std::path::Path;

use zkd::config::{Config, TlsSide, delimited};
use zkd::config_files::{self, Purpose};

/// Configuration file that is used when no target is given.
const CONFIG: &str = "zoo.cfg";
/// Port used for an address without one.
const PORT: u16 = 2181;
/// Addresses to query for a server that listens on the wildcard address.
const HERE: [&str; 2] = ["127.0.0.1", "::1"];

/// The addresses to query.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Target {
    /// Hosts and ports, the most likely first.
    pub(super) hosts: Vec<(String, u16)>,
    /// The server's TLS settings, if it accepts only TLS clients.
    pub(super) tls: Option<TlsSide>,
}

impl Target {
    /// Resolves the command-line argument, or the default, to a target.
    ///
    /// # Errors
    /// Returns the problems found, one per line.
    pub(super) fn find(said: Option<&str>) -> Result<Self, String> {
        match said {
            None => Self::of_file(Some(Path::new(CONFIG)).filter(|file| file.exists())),
            Some(said) if is_file(said) => Self::of_file(Some(Path::new(said))),
            Some(said) => Self::of_address(said),
        }
    }

    fn of_file(file: Option<&Path>) -> Result<Self, String> {
        // Ignore configuration warnings: the server logged them at startup.
        let reading = config_files::load(file, Purpose::Look, &config_files::variable);
        let reading = reading.map_err(|error| error.to_string())?;
        Self::of_config(&reading.config)
    }

    pub(super) fn of_config(config: &Config) -> Result<Self, String> {
        if let Some((host, port)) = config.client_address() {
            return Ok(Self::at(host.unwrap_or_default(), port));
        }
        let Some(port) = config.tls.client_port else {
            return Err(format!(
                "{}: no client port to query: expected clientPort",
                config.file
            ));
        };
        let host = config.tls.client_port_address.as_deref();
        Ok(Self {
            tls: Some(config.tls.clients.clone()),
            ..Self::at(host.unwrap_or_default(), port)
        })
    }

    /// Parses `host:port`, `[::1]:2181`, `::1`, `host`, `2181` or `:2181`.
    fn of_address(said: &str) -> Result<Self, String> {
        let wrong = || {
            format!(
                "invalid address {said:?}: expected HOST:PORT, HOST, PORT or the path of a zoo.cfg"
            )
        };
        if let Ok(address) = said.parse::<SocketAddr>() {
            return Ok(Self::at(&address.ip().to_string(), address.port()));
        }
        let bare = said.trim_start_matches('[').trim_end_matches(']');
        if bare.parse::<IpAddr>().is_ok() {
            return Ok(Self::at(bare, PORT));
        }
        let (host, port) = match said.rsplit_once(':') {
            Some((host, port)) => (host, port.parse().map_err(|_| wrong())?),
            None => match said.parse() {
                Ok(port) => ("", port),
                Err(_) => (said, PORT),
            },
        };
        let is_name = |c: char| c.is_alphanumeric() || matches!(c, '-' | '.' | '_');
        if port == 0 || !host.chars().all(is_name) || said.is_empty() {
            return Err(wrong());
        }
        Ok(Self::at(host, port))
    }

    fn at(host: &str, port: u16) -> Self {
        let ip = host.trim_start_matches('[').trim_end_matches(']');
        let everywhere = ip.parse::<IpAddr>().is_ok_and(|ip| ip.is_unspecified());
        let hosts = if host.is_empty() || everywhere {
            HERE.map(|here| (here.to_owned(), port)).into()
        } else {
            vec![(ip.to_owned(), port)]
        };
        Self { hosts, tls: None }
    }
}

impl fmt::Display for Target {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let names = self.hosts.iter().map(|(host, port)| named(host, *port));
        f.write_str(&names.collect::<Vec<_>>().join(" and "))
    }
}

/// Formats `host:port`, with brackets around an IPv6 address.
pub(super) fn named(host: &str, port: u16) -> String {
    format!("{}:{port}", delimited(host))
}

/// Returns true if the argument looks like a file path. Such an argument is never resolved as a
/// host name.
fn is_file(said: &str) -> bool {
    let path = Path::new(said);
    if said.contains("://") {
        return false;
    }
    path.is_file() || said.contains('/') || path.extension().is_some_and(|end| end == "cfg")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn addresses_as_people_write_them() {
        for (said, host, port) in [
            ("10.0.0.1:2182", "10.0.0.1", 2182),
            ("10.0.0.1", "10.0.0.1", 2181),
            ("zk-0.zk:2181", "zk-0.zk", 2181),
            ("zk_1", "zk_1", 2181),
            ("[::1]:2182", "::1", 2182),
            ("[fd00::7]", "fd00::7", 2181),
            ("fd00::7", "fd00::7", 2181),
        ] {
            let target = Target::of_address(said).unwrap();
            assert_eq!(target.hosts, [(host.to_owned(), port)], "{said}");
        }
        for said in [
            "2181",
            ":2181",
            "0.0.0.0:2181",
            "[::]:2181",
            "::",
            "0.0.0.0",
        ] {
            let target = Target::of_address(said).unwrap();
            assert_eq!(
                target.to_string(),
                "127.0.0.1:2181 and [::1]:2181",
                "{said}"
            );
        }
        for said in [
            "",
            "host:",
            "host:0",
            "host:99999",
            "a b",
            "http://host:80",
            "0",
            "[::1]:x",
        ] {
            assert!(Target::of_address(said).is_err(), "{said:?}");
        }
    }

    #[test]
    fn a_path_is_no_host() {
        assert!(is_file("conf/zoo.cfg") && is_file("zoo.cfg") && is_file("./x"));
        assert!(!is_file("zk-0.zk:2181") && !is_file("localhost"));
        assert!(!is_file("http://host"));
    }
}
