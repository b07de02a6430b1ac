//! Validates a `reconfig` request and computes the next member list.
//!
//! The checks run in Apache's order, which determines the error that a client sees. Authorization
//! is checked elsewhere.
//!
//! Invariant: the next member list has a valid quorum rule, and a quorum of it is already
//! synchronized with the leader. Otherwise the change could not commit and would block all writes.
//!
//! Apache counterpart: the `reconfig` case of `PrepRequestProcessor`. Apache returns
//! `MarshallingError` for an invalid number; here every syntax error is `BadArguments`.

use std::fmt;
use std::net::IpAddr;

use zkd_config::{Membership, ServerSpec, bracket_host};
use zkd_proto::error::ErrorCode;
use zkd_proto::ids::{ServerId, Zxid};
use zkd_proto::record::proto::ReconfigRequest;

use super::{QuorumVerifier, View};

/// Server settings that restrict reconfigurations.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ReconfigRules {
    /// `standaloneEnabled`: a single server runs standalone, so at least two voters must remain.
    pub standalone_enabled: bool,
    /// A server may have several addresses (`multiAddress.enabled`).
    pub multi_address_enabled: bool,
}

/// Reason why a reconfiguration is rejected.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ReconfigError {
    /// The error code for the client.
    pub code: ErrorCode,
    /// The explanation for the server log.
    pub why: String,
}

impl ReconfigError {
    fn bad_arguments(why: impl Into<String>) -> Self {
        Self {
            code: ErrorCode::BadArguments,
            why: why.into(),
        }
    }
}

impl fmt::Display for ReconfigError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} ({})", self.why, self.code)
    }
}

impl ReconfigRules {
    /// Returns the member list that results from applying `request` to `current`. Its version is
    /// `zxid`, the zxid of the reconfig transaction. `is_synced` must return true if a quorum under
    /// the given rule is synchronized with the leader.
    ///
    /// # Errors
    /// - `BadVersion` if the request expects another version, or if the version would not increase.
    /// - `BadArguments` if the new list is invalid or has too few voters.
    /// - `NewConfigNoQuorum` if no quorum of the new list is synchronized.
    pub fn next_view(
        self,
        current: &View,
        request: &ReconfigRequest,
        zxid: Zxid,
        is_synced: impl FnOnce(&QuorumVerifier) -> bool,
    ) -> Result<View, ReconfigError> {
        let version = current.version();
        if request.config_id != -1 && request.config_id != version {
            return Err(ReconfigError {
                code: ErrorCode::BadVersion,
                why: format!(
                    "the ensemble is at version {version:x}, not at {:x}",
                    request.config_id
                ),
            });
        }
        if zxid.0 <= version {
            return Err(ReconfigError {
                code: ErrorCode::BadVersion,
                why: format!(
                    "the configuration version {version:x} is not below the next zxid {zxid}, so the \
                     other servers would ignore the change; restart the leader until its epoch \
                     is above {}, or correct the name of the dynamic file",
                    Zxid(version).epoch()
                ),
            });
        }

        let members = match &request.new_members {
            Some(list) => parse_full_list(list)?,
            None => apply_incremental(current, request)?,
        };
        self.check_multi_address_allowed(&members)?;

        let voters = members.voters().len();
        let voters_min = if self.standalone_enabled { 2 } else { 1 };
        if voters < voters_min {
            return Err(ReconfigError::bad_arguments(format!(
                "the new configuration has too few voters ({voters}): expected at least {voters_min}{}",
                match self.standalone_enabled {
                    true => ", or standaloneEnabled=false",
                    false => "",
                }
            )));
        }

        let next =
            View::new(members).map_err(|error| ReconfigError::bad_arguments(error.to_string()))?;
        if !is_synced(next.verifier()) {
            return Err(ReconfigError {
                code: ErrorCode::NewConfigNoQuorum,
                why: "no quorum of the new configuration is connected and synchronized with the \
                     leader"
                    .to_owned(),
            });
        }
        Ok(next.at_version(zxid.0))
    }

    /// Rejects a server with several addresses unless `multiAddress.enabled` is set.
    fn check_multi_address_allowed(self, members: &Membership) -> Result<(), ReconfigError> {
        let mut servers = members.servers.values();
        let several = servers.find(|server| server.addresses.len() > 1);
        match several.filter(|_| !self.multi_address_enabled) {
            Some(server) => Err(ReconfigError::bad_arguments(format!(
                "server.{} has several addresses: that needs multiAddress.enabled=true on every server",
                server.id
            ))),
            None => Ok(()),
        }
    }
}

/// Parses the complete member list of a non-incremental request. Entries are separated by newlines
/// or commas.
fn parse_full_list(list: &str) -> Result<Membership, ReconfigError> {
    let text = list.replace(',', "\n");
    let members = Membership::parse_file(&text, "the new list of servers");
    members.map_err(|error| ReconfigError::bad_arguments(error.to_string()))
}

/// Applies an incremental request: removes the leaving servers, then adds or updates the joining
/// ones.
fn apply_incremental(
    current: &View,
    request: &ReconfigRequest,
) -> Result<Membership, ReconfigError> {
    let mut members = current.members().clone();
    if members.is_hierarchical() {
        return Err(ReconfigError::bad_arguments(
            "incremental reconfiguration is not possible with groups and weights: give the \
             complete member list",
        ));
    }

    for id in split_list(request.leaving.as_deref(), ',') {
        members.servers.remove(&server_id(id)?);
    }

    for joiner in split_list(request.joining.as_deref(), ',') {
        let fields: Vec<&str> = split_list(Some(joiner), '=').collect();
        let [name, spec] = fields[..] else {
            return Err(ReconfigError::bad_arguments(format!(
                "invalid server {joiner:?}: expected \
                 server.N=host:quorumPort:electionPort[:role];[host:]clientPort"
            )));
        };
        let id = server_id(name.rsplit('.').next().unwrap_or(name))?;
        let server = ServerSpec::parse(id, spec);
        let server =
            server.map_err(|why| ReconfigError::bad_arguments(format!("server.{id}: {why}")))?;

        if server.client.is_none() && server.secure_client.is_none() {
            return Err(ReconfigError::bad_arguments(format!(
                "server.{id} has no client port: expected ;[host:]clientPort at its end"
            )));
        }
        for other in members.servers.values().filter(|other| other.id != id) {
            if let Some(endpoint) = shared_endpoint(&server, other) {
                return Err(ReconfigError::bad_arguments(format!(
                    "server.{id} and server.{} both use {endpoint}",
                    other.id
                )));
            }
        }

        members.servers.insert(id, server);
    }
    Ok(members)
}

/// Splits `list` at `separator`, trims each item and skips the empty ones.
fn split_list(list: Option<&str>, separator: char) -> impl Iterator<Item = &str> {
    let parts = list.into_iter().flat_map(move |list| list.split(separator));
    parts.map(str::trim).filter(|part| !part.is_empty())
}

fn server_id(text: &str) -> Result<ServerId, ReconfigError> {
    let id = text.trim().parse().map(ServerId);
    id.map_err(|_| {
        ReconfigError::bad_arguments(format!("invalid server id {text:?}: expected an integer"))
    })
}

/// Returns a host and port that both servers use. Loopback and wildcard addresses are ignored,
/// because they differ per host.
fn shared_endpoint(one: &ServerSpec, other: &ServerSpec) -> Option<String> {
    let theirs: Vec<_> = endpoints(other).collect();
    let (host, port) = endpoints(one).find(|endpoint| theirs.contains(endpoint))?;
    Some(format!("{}:{port}", bracket_host(host)))
}

fn endpoints(server: &ServerSpec) -> impl Iterator<Item = (&str, u16)> {
    let for_servers = server.addresses.iter().flat_map(|address| {
        let ports = [address.quorum_port, address.election_port];
        ports.map(|port| (address.host.as_str(), port))
    });
    let for_clients = server.client.iter().chain(&server.secure_client);
    let for_clients = for_clients.map(|(host, port)| (host.as_str(), *port));
    for_servers.chain(for_clients).filter(|(host, _)| {
        let is_host_local = |ip: IpAddr| ip.is_loopback() || ip.is_unspecified();
        *host != "localhost" && !host.parse().is_ok_and(is_host_local)
    })
}

/// Transcript tests from `testdata/reconfig/*.txt`. `ZKD_REWRITE=1` regenerates them; review the
/// diff afterwards. Arguments contain no spaces. The commands are:
///
/// - `ensemble VERSION LINE…`: sets the committed configuration
/// - `synced SIDS`: sets the servers that are synchronized with the leader
/// - `standaloneEnabled=false`, `multiAddress.enabled=true`: change the server settings
/// - `add LIST`, `remove IDS`, `members LIST`: a request; they can be combined with each other,
///   with `from VERSION` for the expected version, and with `at ZXID`
#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;
    use std::fmt::Write as _;
    use std::path::Path;

    use super::*;

    struct Fixture {
        view: View,
        synced: BTreeSet<ServerId>,
        rules: ReconfigRules,
    }

    fn hex(text: &str) -> i64 {
        i64::from_str_radix(text, 16).unwrap()
    }

    impl Fixture {
        fn new() -> Self {
            Self {
                view: View::new(Membership::default()).unwrap(),
                synced: BTreeSet::new(),
                rules: ReconfigRules {
                    standalone_enabled: true,
                    multi_address_enabled: false,
                },
            }
        }

        /// Executes a command and returns its output.
        fn execute(&mut self, command: &str) -> String {
            let words: Vec<&str> = command.split_whitespace().collect();
            match words[..] {
                ["ensemble", version, ref lines @ ..] => {
                    let text = format!("{}\nversion={version}", lines.join("\n"));
                    self.view = View::parse(&text).unwrap();
                }
                ["synced", ids] => {
                    let ids = ids.split(',').map(|id| ServerId(id.parse().unwrap()));
                    self.synced = ids.collect();
                }
                ["standaloneEnabled=false"] => self.rules.standalone_enabled = false,
                ["multiAddress.enabled=true"] => self.rules.multi_address_enabled = true,
                _ => return self.change(&words),
            }
            String::new()
        }

        fn change(&mut self, words: &[&str]) -> String {
            let mut request = ReconfigRequest {
                joining: None,
                leaving: None,
                new_members: None,
                config_id: -1,
            };
            let mut zxid = self.view.version() + 1;
            for pair in words.chunks(2) {
                let value = pair[1].to_owned();
                match pair[0] {
                    "add" => request.joining = Some(value),
                    "remove" => request.leaving = Some(value),
                    "members" => request.new_members = Some(value),
                    "from" => request.config_id = hex(&value),
                    "at" => zxid = hex(&value),
                    other => panic!("unknown command {other:?}"),
                }
            }
            let is_synced = |verifier: &QuorumVerifier| verifier.contains_quorum(&self.synced);
            match self
                .rules
                .next_view(&self.view, &request, Zxid(zxid), is_synced)
            {
                Ok(next) => {
                    self.view = next;
                    format!("{}\n", self.view.text())
                }
                Err(refusal) => format!("refused: {refusal}\n"),
            }
        }
    }

    #[test]
    fn transcripts() {
        let dir = Path::new(env!("CARGO_MANIFEST_DIR")).join("../testdata/reconfig");
        let mut count = 0;
        for entry in std::fs::read_dir(dir).unwrap() {
            let path = entry.unwrap().path();
            let text = std::fs::read_to_string(&path).unwrap();
            let (mut fixture, mut output) = (Fixture::new(), String::new());
            for line in text.lines() {
                if let Some(command) = line.strip_prefix("> ") {
                    writeln!(output, "{line}").unwrap();
                    output.push_str(&fixture.execute(command));
                } else if line.starts_with('#') {
                    writeln!(output, "{line}").unwrap();
                }
            }
            zkd_proto::golden::assert_golden(&path, &output);
            count += 1;
        }
        assert!(count >= 2, "{count} transcripts");
    }

    #[test]
    fn a_change_whose_version_would_not_rise_is_rejected() {
        let mut fixture = Fixture::new();
        fixture.execute("ensemble 700000003 server.1=a:1:2;3 server.2=b:1:2;3 server.3=c:1:2;3");
        let request = ReconfigRequest {
            joining: None,
            leaving: Some("3".to_owned()),
            new_members: None,
            config_id: -1,
        };
        let next = |zxid| {
            fixture
                .rules
                .next_view(&fixture.view, &request, Zxid(zxid), |_| true)
        };
        assert_eq!(next(0x7_0000_0003).unwrap_err().code, ErrorCode::BadVersion);
        assert_eq!(next(0x7_0000_0004).unwrap().version(), 0x7_0000_0004);
    }
}
