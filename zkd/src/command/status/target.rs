//! Determines which server `zkd status` queries, from an address or a `zoo.cfg`.

use std::fmt;
use std::net::{IpAddr, SocketAddr};
use std::path::Path;

use zkd_config::{Config, TlsSettings, bracket_host};
use zkd_runtime::config_files::{self, LoadMode};

/// Configuration file that is used when no target is given.
const DEFAULT_CONFIG_FILE: &str = "zoo.cfg";
/// Port used for an address without one.
const DEFAULT_PORT: u16 = 2181;
/// Addresses to query for a server that listens on the wildcard address.
const LOOPBACK_HOSTS: [&str; 2] = ["127.0.0.1", "::1"];

/// The addresses to query.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Target {
    /// Hosts and ports, the most likely first.
    pub(super) hosts: Vec<(String, u16)>,
    /// The server's TLS settings, if it accepts only TLS clients.
    pub(super) tls: Option<TlsSettings>,
}

impl Target {
    /// Resolves the command-line argument, or the default, to a target.
    ///
    /// # Errors
    /// Returns the problems found, one per line.
    pub(super) fn find(arg: Option<&str>) -> Result<Self, String> {
        match arg {
            None => {
                Self::from_file(Some(Path::new(DEFAULT_CONFIG_FILE)).filter(|file| file.exists()))
            }
            Some(arg) if looks_like_file_path(arg) => Self::from_file(Some(Path::new(arg))),
            Some(arg) => Self::from_address(arg),
        }
    }

    fn from_file(file: Option<&Path>) -> Result<Self, String> {
        // Ignore configuration warnings: the server logged them at startup.
        let reading = config_files::load(file, LoadMode::Look, &config_files::env_var);
        let reading = reading.map_err(|error| error.to_string())?;
        Self::from_config(&reading.config)
    }

    pub(super) fn from_config(config: &Config) -> Result<Self, String> {
        zkd_runtime::set_ipv4_only(config.is_ipv4_only);
        if let Some((host, port)) = config.client_address() {
            return Ok(Self::new(host.unwrap_or_default(), port));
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
            ..Self::new(host.unwrap_or_default(), port)
        })
    }

    /// Parses `host:port`, `[::1]:2181`, `::1`, `host`, `2181` or `:2181`.
    fn from_address(text: &str) -> Result<Self, String> {
        let invalid = || {
            format!(
                "invalid address {text:?}: expected HOST:PORT, HOST, PORT or the path of a zoo.cfg"
            )
        };

        if let Ok(address) = text.parse::<SocketAddr>() {
            return Ok(Self::new(&address.ip().to_string(), address.port()));
        }
        let bare = text.trim_start_matches('[').trim_end_matches(']');
        if bare.parse::<IpAddr>().is_ok() {
            return Ok(Self::new(bare, DEFAULT_PORT));
        }

        let (host, port) = match text.rsplit_once(':') {
            Some((host, port)) => (host, port.parse().map_err(|_| invalid())?),
            None => match text.parse() {
                Ok(port) => ("", port),
                Err(_) => (text, DEFAULT_PORT),
            },
        };
        let is_name = |c: char| c.is_alphanumeric() || matches!(c, '-' | '.' | '_');
        if port == 0 || !host.chars().all(is_name) || text.is_empty() {
            return Err(invalid());
        }
        Ok(Self::new(host, port))
    }

    fn new(host: &str, port: u16) -> Self {
        let ip = host.trim_start_matches('[').trim_end_matches(']');
        let is_wildcard = ip.parse::<IpAddr>().is_ok_and(|ip| ip.is_unspecified());
        let hosts = if host.is_empty() || is_wildcard {
            LOOPBACK_HOSTS.map(|here| (here.to_owned(), port)).into()
        } else {
            vec![(ip.to_owned(), port)]
        };
        Self { hosts, tls: None }
    }
}

impl fmt::Display for Target {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let names = self
            .hosts
            .iter()
            .map(|(host, port)| format_address(host, *port));
        f.write_str(&names.collect::<Vec<_>>().join(" and "))
    }
}

/// Formats `host:port`, with brackets around an IPv6 address.
pub(super) fn format_address(host: &str, port: u16) -> String {
    format!("{}:{port}", bracket_host(host))
}

/// Returns true if the argument looks like a file path. Such an argument is never resolved as a
/// host name.
fn looks_like_file_path(arg: &str) -> bool {
    let path = Path::new(arg);
    if arg.contains("://") {
        return false;
    }
    path.is_file() || arg.contains('/') || path.extension().is_some_and(|end| end == "cfg")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_address_forms() {
        for (text, host, port) in [
            ("10.0.0.1:2182", "10.0.0.1", 2182),
            ("10.0.0.1", "10.0.0.1", 2181),
            ("zk-0.zk:2181", "zk-0.zk", 2181),
            ("zk_1", "zk_1", 2181),
            ("[::1]:2182", "::1", 2182),
            ("[fd00::7]", "fd00::7", 2181),
            ("fd00::7", "fd00::7", 2181),
        ] {
            let target = Target::from_address(text).unwrap();
            assert_eq!(target.hosts, [(host.to_owned(), port)], "{text}");
        }
        for text in [
            "2181",
            ":2181",
            "0.0.0.0:2181",
            "[::]:2181",
            "::",
            "0.0.0.0",
        ] {
            let target = Target::from_address(text).unwrap();
            assert_eq!(
                target.to_string(),
                "127.0.0.1:2181 and [::1]:2181",
                "{text}"
            );
        }
        for text in [
            "",
            "host:",
            "host:0",
            "host:99999",
            "a b",
            "http://host:80",
            "0",
            "[::1]:x",
        ] {
            assert!(Target::from_address(text).is_err(), "{text:?}");
        }
    }

    #[test]
    fn distinguishes_paths_from_hosts() {
        assert!(
            looks_like_file_path("conf/zoo.cfg")
                && looks_like_file_path("zoo.cfg")
                && looks_like_file_path("./x")
        );
        assert!(!looks_like_file_path("zk-0.zk:2181") && !looks_like_file_path("localhost"));
        assert!(!looks_like_file_path("http://host"));
    }
}
