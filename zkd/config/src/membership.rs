//! The member list: the `server.N`, `group.G` and `weight.N` lines and their canonical text.
//!
//! This module never resolves a host name. The canonical text is sent in election notifications and
//! NEWLEADER, and is stored in `/zookeeper/config` and in dynamic files.
//!
//! Apache counterparts: `QuorumPeer.QuorumServer`, and `toString` of `QuorumMaj` and
//! `QuorumHierarchical`. Where versions differ, zkd follows 3.9.5. The third part of a line, the
//! TLS client address, is from 3.10.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use zkd_proto::ids::ServerId;

use crate::error::{ConfigError, Problem, SourceLocation};
use crate::properties::{self, Property};

/// Bind address for a client address that has only a port.
pub(crate) const ANY_ADDRESS: &str = "0.0.0.0";

/// Role of an ensemble member.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum LearnerType {
    /// A voter, which counts toward the quorum.
    Participant,
    /// A server that replicates the data but does not vote.
    Observer,
}

impl fmt::Display for LearnerType {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Participant => "participant",
            Self::Observer => "observer",
        })
    }
}

impl LearnerType {
    /// Parses `participant` or `observer`, ignoring case.
    #[must_use]
    pub fn parse(text: &str) -> Option<Self> {
        [Self::Participant, Self::Observer]
            .into_iter()
            .find(|role| role.to_string().eq_ignore_ascii_case(text))
    }
}

/// One address of a server: a host with its quorum and election ports.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct ServerAddress {
    /// Host name or IP address. An IPv6 address has no brackets.
    pub host: String,
    /// Port on which the server accepts learners while it is the leader.
    pub quorum_port: u16,
    /// Port for leader election.
    pub election_port: u16,
}

/// One ensemble member, as defined by its `server.N` line.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ServerSpec {
    /// The server id, N.
    pub id: ServerId,
    /// The server's addresses, at least one, sorted by host as in the canonical text.
    pub addresses: Vec<ServerAddress>,
    /// Participant or observer.
    pub role: LearnerType,
    /// Host and port for clients, if known.
    pub client: Option<(String, u16)>,
    /// True if `client` comes from the static `clientPort`. It is then omitted from the canonical
    /// text.
    pub client_from_static: bool,
    /// Host and port for TLS clients, if the line has them.
    pub secure_client: Option<(String, u16)>,
}

impl ServerSpec {
    /// Parses the value of `server.<id>`:
    /// `host:quorum:election[:role][|host:quorum:election[:role]…][;[[host:]port][;[host:]port]]`.
    ///
    /// # Errors
    /// Returns a message that names the invalid part and the expected form.
    pub fn parse(id: ServerId, value: &str) -> Result<Self, String> {
        let mut parts = value.split(';');
        let servers = parts.next().unwrap_or_default();
        let mut client = || {
            let part = parts.next().map(str::trim);
            let part = part.filter(|text| !text.is_empty());
            part.map(parse_client).transpose()
        };
        let (client, secure_client) = (client()?, client()?);
        if parts.any(|text| !text.trim().is_empty()) {
            let what = "more than two ';': expected at most two client parts, [host:]port, the \
                        second for TLS";
            return Err(what.into());
        }

        let mut addresses = Vec::new();
        let mut roles = BTreeSet::new();
        for text in servers.split('|') {
            let (address, role) = parse_address(text.trim())?;
            addresses.push(address);
            // Only explicit roles must agree, because the canonical text names the role once, at
            // the end.
            roles.extend(role.map(|role| role == LearnerType::Observer));
        }
        if roles.len() > 1 {
            return Err(
                "the server's addresses have different roles: expected the same role for all"
                    .into(),
            );
        }

        addresses.sort_by(|a, b| a.host.cmp(&b.host));
        Ok(Self {
            id,
            addresses,
            role: if roles.contains(&true) {
                LearnerType::Observer
            } else {
                LearnerType::Participant
            },
            client,
            client_from_static: false,
            secure_client,
        })
    }

    /// Returns the server's first address.
    #[must_use]
    pub fn first_address(&self) -> &ServerAddress {
        self.addresses
            .first()
            .expect("a server line has at least one address")
    }

    /// Returns true if the server is a voter.
    #[must_use]
    pub fn is_participant(&self) -> bool {
        self.role == LearnerType::Participant
    }
}

impl fmt::Display for ServerSpec {
    /// Formats the canonical value of the `server.N` line.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (index, address) in self.addresses.iter().enumerate() {
            if index > 0 {
                f.write_str("|")?;
            }
            let host = bracket_host(&address.host);
            write!(
                f,
                "{host}:{}:{}",
                address.quorum_port, address.election_port
            )?;
        }
        write!(f, ":{}", self.role)?;
        let client = self.client.as_ref().filter(|_| !self.client_from_static);
        if let Some((host, port)) = client {
            write!(f, ";{}:{port}", bracket_host(host))?;
        }
        if let Some((host, port)) = &self.secure_client {
            let empty_client = if client.is_none() { ";" } else { "" };
            write!(f, "{empty_client};{}:{port}", bracket_host(host))?;
        }
        Ok(())
    }
}

/// One version of an ensemble's member list.
#[derive(Clone, Debug, PartialEq, Eq, Default)]
pub struct Membership {
    /// Every member, by id.
    pub servers: BTreeMap<ServerId, ServerSpec>,
    /// The members of each group, for hierarchical quorums. Empty for majority quorums.
    pub groups: BTreeMap<i64, BTreeSet<ServerId>>,
    /// The explicitly configured weights, for hierarchical quorums. The default is 1.
    pub weights: BTreeMap<ServerId, i64>,
    /// The zxid of the last reconfiguration, or 0 if there has been none.
    pub version: i64,
}

impl Membership {
    /// Parses the canonical text or a dynamic file: `server.`, `group.`, `weight.` and `version`
    /// lines.
    ///
    /// # Errors
    /// Reports all malformed lines and all conflicts between lines.
    pub fn parse_text(text: &str) -> Result<Self, ConfigError> {
        Self::parse_file(text, "membership")
    }

    /// Like [`Membership::parse_text`], but names `file` in errors.
    ///
    /// # Errors
    /// See [`Membership::parse_text`].
    pub fn parse_file(text: &str, file: &str) -> Result<Self, ConfigError> {
        let fail = |problems| ConfigError { problems };
        let properties = properties::parse(text, file).map_err(|problem| fail(vec![problem]))?;
        let mut reader = MembershipBuilder::default();
        for property in &properties::keep_last_per_key(properties) {
            if property.key == "version" {
                reader.set_version(property);
            } else if !reader.add_line(property) {
                reader.problems.push(Problem {
                    place: property.place.clone(),
                    key: Some(property.key.clone()),
                    value: None,
                    what: "not a membership key: expected server.N, group.G, weight.N".into(),
                });
            }
        }
        let (membership, problems) = reader.finish(file);
        if problems.is_empty() {
            Ok(membership)
        } else {
            Err(fail(problems))
        }
    }

    /// Returns the canonical text, as used on the wire, in `/zookeeper/config` and on disk.
    #[must_use]
    pub fn canonical_text(&self) -> String {
        format!("{}version={:x}", self.member_lines(), self.version)
    }

    /// Returns the canonical text without the version line. Every line ends with a newline.
    #[must_use]
    pub fn member_lines(&self) -> String {
        use fmt::Write as _;
        let mut text = String::new();
        for server in self.servers.values() {
            writeln!(text, "server.{}={server}", server.id)
                .expect("writing to a String cannot fail");
        }
        for (group, members) in &self.groups {
            let members: Vec<String> = members.iter().map(ToString::to_string).collect();
            writeln!(text, "group.{group}={}", members.join(":"))
                .expect("writing to a String cannot fail");
        }
        if self.is_hierarchical() {
            // An observer adds to the weight of its group, and Apache's parser has no default for it.
            let grouped = self.groups.values().flatten();
            let mut weighted = self.voters();
            weighted.extend(grouped.chain(self.weights.keys()));
            for id in weighted {
                writeln!(text, "weight.{id}={}", self.weight(id))
                    .expect("writing to a String cannot fail");
            }
        }
        text
    }

    /// Returns true if both lists have the same servers, roles, addresses, groups and weights.
    /// Client addresses are not compared.
    #[must_use]
    pub fn has_same_servers(&self, other: &Self) -> bool {
        let servers = |members: &Self| -> Vec<_> {
            let servers = members.servers.values().cloned();
            servers
                .map(|server| (server.id, server.role, server.addresses))
                .collect()
        };
        let weights = |members: &Self| -> Vec<_> {
            let voters = members.voters().into_iter();
            voters.map(|id| members.weight(id)).collect()
        };
        servers(self) == servers(other)
            && self.groups == other.groups
            && weights(self) == weights(other)
    }

    /// Replaces the addresses of each server that has only wildcard addresses (0.0.0.0) with those
    /// in `other`, because a peer cannot connect to a wildcard address.
    #[must_use]
    pub fn fill_wildcard_addresses_from(mut self, other: &Self) -> Self {
        let is_wildcard = |address: &ServerAddress| {
            let ip = address.host.parse::<IpAddr>();
            ip.is_ok_and(|ip| ip.is_unspecified())
        };
        for (id, server) in &mut self.servers {
            if server.addresses.iter().all(is_wildcard)
                && let Some(known) = other.servers.get(id)
            {
                server.addresses.clone_from(&known.addresses);
            }
        }
        self
    }

    /// Returns the ids of the participants.
    #[must_use]
    pub fn voters(&self) -> BTreeSet<ServerId> {
        self.ids_with_role(LearnerType::Participant)
    }

    /// Returns the ids of the observers.
    #[must_use]
    pub fn observers(&self) -> BTreeSet<ServerId> {
        self.ids_with_role(LearnerType::Observer)
    }

    /// Returns the entry of one server.
    #[must_use]
    pub fn server(&self, id: ServerId) -> Option<&ServerSpec> {
        self.servers.get(&id)
    }

    /// Returns true if groups or weights are configured, so that a quorum is not a simple majority.
    #[must_use]
    pub fn is_hierarchical(&self) -> bool {
        !self.groups.is_empty() || !self.weights.is_empty()
    }

    /// Returns the weight of a participant's vote. The default is 1.
    #[must_use]
    pub fn weight(&self, id: ServerId) -> i64 {
        self.weights.get(&id).copied().unwrap_or(1)
    }

    fn ids_with_role(&self, role: LearnerType) -> BTreeSet<ServerId> {
        let members = self.servers.values().filter(|server| server.role == role);
        members.map(|server| server.id).collect()
    }
}

/// Builds a [`Membership`] from individual lines and validates it at the end.
#[derive(Default)]
pub(crate) struct MembershipBuilder {
    membership: Membership,
    locations: BTreeMap<ServerId, SourceLocation>,
    problems: Vec<Problem>,
}

impl MembershipBuilder {
    /// Processes one property. Returns false if it is not a member line.
    pub(crate) fn add_line(&mut self, property: &Property) -> bool {
        let result = if let Some(id) = property.key.strip_prefix("server.") {
            self.add_server(id, property)
        } else if let Some(id) = property.key.strip_prefix("group.") {
            self.add_group(id, &property.value)
        } else if let Some(id) = property.key.strip_prefix("weight.") {
            self.add_weight(id, &property.value)
        } else {
            return false;
        };
        if let Err(what) = result {
            self.problem(property, what);
        }
        true
    }

    /// Returns true if no member line has been seen.
    pub(crate) fn is_empty(&self) -> bool {
        self.membership == Membership::default() && self.problems.is_empty()
    }

    pub(crate) fn set_version(&mut self, property: &Property) {
        match i64::from_str_radix(&property.value, 16) {
            Ok(version) => self.membership.version = version,
            Err(_) => self.problem(property, "expected a hexadecimal number".into()),
        }
    }

    /// Returns the member list and all problems found in it. `file` is used in messages.
    pub(crate) fn finish(mut self, file: &str) -> (Membership, Vec<Problem>) {
        self.validate_groups(file);
        (self.membership, self.problems)
    }

    fn problem(&mut self, property: &Property, mut what: String) {
        if let Some(hint) = property.syntax_hint() {
            what = format!("{what}; {hint}");
        }
        self.problems.push(Problem {
            place: property.place.clone(),
            key: Some(property.key.clone()),
            value: Some(property.value.clone()),
            what,
        });
    }

    fn add_server(&mut self, id: &str, property: &Property) -> Result<(), String> {
        let id = parse_id(id)?;
        self.locations.insert(id, property.place.clone());
        let server = ServerSpec::parse(id, &property.value)?;
        self.membership.servers.insert(id, server);
        Ok(())
    }

    fn add_group(&mut self, id: &str, value: &str) -> Result<(), String> {
        let group: i64 = id
            .parse()
            .map_err(|_| format!("{id:?} is not a group number"))?;
        for member in value.split(':') {
            let member = parse_id(member.trim())?;
            let mut others = self.membership.groups.iter();
            if let Some((other, _)) = others.find(|(_, members)| members.contains(&member)) {
                return Err(format!("server {member} is already in group {other}"));
            }
            let members = self.membership.groups.entry(group).or_default();
            members.insert(member);
        }
        Ok(())
    }

    fn add_weight(&mut self, id: &str, value: &str) -> Result<(), String> {
        let id = parse_id(id)?;
        let weight: Option<i64> = value
            .parse()
            .ok()
            .filter(|weight| (0..=i64::from(i32::MAX)).contains(weight));
        let weight = weight.ok_or("expected a whole number, 0 or more")?;
        self.membership.weights.insert(id, weight);
        Ok(())
    }

    /// Checks that every voter belongs to a group if quorums are hierarchical.
    fn validate_groups(&mut self, file: &str) {
        if !self.membership.is_hierarchical() {
            return;
        }
        let grouped: BTreeSet<ServerId> =
            self.membership.groups.values().flatten().copied().collect();
        for id in self.membership.voters().difference(&grouped) {
            let place = self.locations.get(id).cloned();
            self.problems.push(Problem {
                place: place.unwrap_or_else(|| SourceLocation::without_line(file)),
                key: Some(format!("server.{id}")),
                value: None,
                what:
                    "in no group: if there are group or weight lines, every voter must belong to \
                     a group"
                        .into(),
            });
        }
    }
}

fn parse_id(text: &str) -> Result<ServerId, String> {
    text.parse()
        .map(ServerId)
        .map_err(|_| format!("{text:?} is not a server id: expected a whole number"))
}

fn parse_port(text: &str, name: &str) -> Result<u16, String> {
    match text.trim().parse() {
        Ok(port) if port != 0 => Ok(port),
        _ => Err(format!(
            "{text:?} is not a {name} port: expected 1 to 65535"
        )),
    }
}

/// Splits `[v6]:rest` or `host:rest` into the host and the rest, without the colon.
fn split_host(text: &str) -> Result<(&str, &str), String> {
    let (host, rest) = match text.strip_prefix('[') {
        Some(inner) => {
            let Some((host, rest)) = inner.split_once(']') else {
                return Err(format!("{text:?} has a '[' without ']'"));
            };
            (host, rest.strip_prefix(':').unwrap_or(rest))
        }
        None => text.split_once(':').unwrap_or((text, "")),
    };
    if host.trim().is_empty() {
        return Err(format!("{text:?} has no host"));
    }
    Ok((host.trim(), rest))
}

fn parse_address(text: &str) -> Result<(ServerAddress, Option<LearnerType>), String> {
    let (host, rest) = split_host(text)?;
    let fields: Vec<&str> = rest.split(':').collect();
    let (quorum, election, role) = match fields[..] {
        [quorum, election] => (quorum, election, None),
        [quorum, election, role] => (quorum, election, Some(role)),
        _ => {
            return Err(format!(
                "{text:?} has {} parts: expected \
                 host:quorumPort:electionPort[:participant|observer], with an IPv6 host in \
                 brackets",
                fields.len() + 1
            ));
        }
    };

    let quorum_port = parse_port(quorum, "quorum")?;
    let election_port = parse_port(election, "election")?;
    if quorum_port == election_port {
        return Err(format!(
            "the quorum and election ports are both {quorum_port}: they must differ"
        ));
    }

    let role = role.map(|role| {
        LearnerType::parse(role.trim())
            .ok_or_else(|| format!("{role:?} is not a role: expected participant or observer"))
    });
    let role = role.transpose()?;
    let address = ServerAddress {
        host: canonical_host(host),
        quorum_port,
        election_port,
    };
    Ok((address, role))
}

fn parse_client(text: &str) -> Result<(String, u16), String> {
    if !text.contains(':') {
        return Ok((ANY_ADDRESS.to_owned(), parse_port(text, "client")?));
    }
    let (host, port) = split_host(text)?;
    Ok((canonical_host(host), parse_port(port, "client")?))
}

/// Formats a host as Java does: an IPv6 address with all eight groups and its zone (such as
/// `%eth0`), and an IPv4-mapped address as IPv4.
#[must_use]
pub fn canonical_host(host: &str) -> String {
    if let Some((address, interface)) = host.split_once('%')
        && let Ok(address) = address.parse()
    {
        return format!("{}%{interface}", expand_ipv6(address));
    }
    match host.parse() {
        Ok(IpAddr::V4(address)) => Ipv4Addr::to_string(&address),
        Ok(IpAddr::V6(address)) => match address.to_ipv4_mapped() {
            Some(mapped) => mapped.to_string(),
            None => expand_ipv6(address),
        },
        Err(_) => host.to_owned(),
    }
}

fn expand_ipv6(address: Ipv6Addr) -> String {
    address
        .segments()
        .map(|group| format!("{group:x}"))
        .join(":")
}

/// Puts an IPv6 address in brackets, so that a port can follow it.
#[must_use]
pub fn bracket_host(host: &str) -> String {
    if host.contains(':') {
        format!("[{host}]")
    } else {
        host.to_owned()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn canonical(value: &str) -> String {
        ServerSpec::parse(ServerId(1), value).unwrap().to_string()
    }

    #[test]
    fn server_lines_of_every_form() {
        for (value, text) in [
            ("h:2888:3888", "h:2888:3888:participant"),
            ("h:2888:3888:observer", "h:2888:3888:observer"),
            (
                "h:2888:3888:OBSERVER;2181",
                "h:2888:3888:observer;0.0.0.0:2181",
            ),
            ("h:2888:3888;c:2181", "h:2888:3888:participant;c:2181"),
            ("h:2888:3888;", "h:2888:3888:participant"),
            (
                " h:2888:3888 ; 2181 ",
                "h:2888:3888:participant;0.0.0.0:2181",
            ),
            (
                "[::1]:2888:3888;[::1]:2181",
                "[0:0:0:0:0:0:0:1]:2888:3888:participant;[0:0:0:0:0:0:0:1]:2181",
            ),
            (
                "[2001:db8::a]:1:2:participant",
                "[2001:db8:0:0:0:0:0:a]:1:2:participant",
            ),
            ("[::ffff:1.2.3.4]:1:2", "1.2.3.4:1:2:participant"),
            (
                "[fe80::1%eth0]:1:2",
                "[fe80:0:0:0:0:0:0:1%eth0]:1:2:participant",
            ),
            ("b:3:4|a:1:2", "a:1:2|b:3:4:participant"),
            (
                "b:3:4:observer|a:1:2:observer;5",
                "a:1:2|b:3:4:observer;0.0.0.0:5",
            ),
            ("127.0.0.1:21111:21121", "127.0.0.1:21111:21121:participant"),
            ("h:1:2;3;4", "h:1:2:participant;0.0.0.0:3;0.0.0.0:4"),
            ("h:1:2;;s:4", "h:1:2:participant;;s:4"),
            ("h:1:2;3;", "h:1:2:participant;0.0.0.0:3"),
        ] {
            assert_eq!(canonical(value), text, "{value}");
            assert_eq!(
                canonical(text),
                text,
                "{value}: the canonical text must round-trip"
            );
        }
    }

    #[test]
    fn rejects_invalid_server_lines() {
        for (value, reason) in [
            ("", "no host"),
            ("h", "2 parts"),
            ("h:1", "2 parts"),
            (":1:2", "no host"),
            ("h:1:2:observer:x", "5 parts"),
            ("h:1:1", "both 1"),
            ("h:0:1", "quorum port"),
            ("h:1:65536", "election port"),
            ("h:1:x", "election port"),
            ("h:1:2:voter", "not a role"),
            ("h:1:2;0", "client port"),
            ("h:1:2;c:x", "client port"),
            ("h:1:2;1;2;3", "more than two ';'"),
            ("[::1:1:2", "without ']'"),
            ("::1:1:2", "no host"),
            ("a:1:2:participant|b:1:2:observer", "different roles"),
            ("a:1:2|", "no host"),
        ] {
            let error = ServerSpec::parse(ServerId(1), value).unwrap_err();
            assert!(error.contains(reason), "{value}: {error}");
        }
    }

    /// Member lists captured from Apache's election notifications and NEWLEADER packets: 3.8.0 with
    /// an observer; 3.9.3 with groups and weights, with two addresses per server, and after a
    /// reconfiguration.
    const CAPTURED: [&str; 4] = [
        "server.1=127.0.0.1:21111:21121:participant\n\
         server.2=127.0.0.1:21112:21122:participant\n\
         server.3=127.0.0.1:21113:21123:participant\n\
         server.4=127.0.0.1:21114:21124:observer\nversion=0",
        "server.1=127.0.0.1:21111:21121:participant\n\
         server.2=127.0.0.1:21112:21122:participant\n\
         server.3=127.0.0.1:21113:21123:participant\n\
         group.1=1:2\ngroup.2=3\nweight.1=2\nweight.2=1\nweight.3=0\nversion=0",
        "server.1=127.0.0.1:21111:21121|127.0.0.2:21111:21121:participant\n\
         server.2=127.0.0.1:21112:21122|127.0.0.2:21112:21122:participant\n\
         server.3=[0:0:0:0:0:0:0:1]:21113:21123|127.0.0.1:21113:21123:participant\nversion=0",
        "server.1=127.0.0.1:21111:21121:participant;127.0.0.1:21101\n\
         server.2=127.0.0.1:21112:21122:participant;127.0.0.1:21102\n\
         server.4=127.0.0.1:21114:21124:participant;127.0.0.1:21104\nversion=20000002d",
    ];

    #[test]
    fn canonical_text_round_trips() {
        for text in CAPTURED.into_iter().chain(["version=0"]) {
            let membership = Membership::parse_text(text).unwrap();
            assert_eq!(membership.canonical_text(), text);
        }
        let grouped = Membership::parse_text(CAPTURED[1]).unwrap();
        assert!(grouped.is_hierarchical());
        assert_eq!(grouped.weight(ServerId(1)), 2);
        assert_eq!(
            grouped.groups[&1],
            BTreeSet::from([ServerId(1), ServerId(2)])
        );
        let membership = Membership::parse_text(CAPTURED[0]).unwrap();
        assert_eq!(membership.voters().len(), 3);
        assert_eq!(membership.observers(), BTreeSet::from([ServerId(4)]));
        assert!(!membership.is_hierarchical());
    }

    #[test]
    fn static_client_address_is_omitted_from_canonical_text() {
        let mut server = ServerSpec::parse(ServerId(1), "a:1:2;2181").unwrap();
        server.client_from_static = true;
        assert_eq!(server.to_string(), "a:1:2:participant");
    }

    #[test]
    fn wildcard_address_is_replaced_by_known_address() {
        let known = Membership::parse_text("server.1=a:1:2\nserver.2=b:1:2").unwrap();
        let received = "server.1=0.0.0.0:1:2\nserver.2=[::]:1:2\nserver.3=0.0.0.0:3:4\nversion=7";
        let received = Membership::parse_text(received).unwrap();
        let merged = received.fill_wildcard_addresses_from(&known);
        let hosts = merged
            .servers
            .values()
            .map(|server| &server.first_address().host);
        assert_eq!(hosts.collect::<Vec<_>>(), ["a", "b", "0.0.0.0"]);
        assert_eq!(merged.version, 7);
    }

    #[test]
    fn last_duplicate_line_wins() {
        let members =
            Membership::parse_text("server.1=a:1:2\nserver.2=c:1:2\nserver.1=b:1:2").unwrap();
        assert_eq!(members.servers[&ServerId(1)].first_address().host, "b");
        assert_eq!(members.servers.len(), 2);
    }

    #[test]
    fn rejects_inconsistent_member_lists() {
        for (text, reason) in [
            ("server.x=a:1:2", "not a server id"),
            ("server.1=a:1:2\nweight.1=2", "in no group"),
            ("server.1=a:1:2\ngroup.1=1\ngroup.2=1", "already in group 1"),
            ("server.1=a:1:2\ngroup.1=1\nweight.1=-1", "0 or more"),
            ("tickTime=3", "not a membership key"),
            ("version=xyz", "hexadecimal"),
        ] {
            let error = Membership::parse_text(text).unwrap_err().to_string();
            assert!(error.contains(reason), "{text}: {error}");
        }
    }

    #[test]
    fn garbage_from_a_peer_never_panics() {
        let mut prng = zkd_proto::prng::Prng::new(7);
        let alphabet: Vec<char> = "server.1=[]:|;,\\u0\nparticipant".chars().collect();
        for _ in 0..20_000 {
            let length = prng.below(40);
            let text: String = (0..length)
                .map(|_| alphabet[prng.below(alphabet.len() as u64) as usize])
                .collect();
            let _ = Membership::parse_text(&text);
            let _ = ServerSpec::parse(ServerId(1), &text);
        }
    }
}
