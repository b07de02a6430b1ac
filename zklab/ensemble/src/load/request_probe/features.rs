//! The requests that an ensemble must accept, which depend on its releases and settings.
//!
//! Invariant: no response decides this, or a server could skip a check by rejecting its request.

use std::net::SocketAddr;
use std::time::Duration;

use zkd_proto::jute::Reader;
use zkd_proto::record::data::Acl;
use zkd_proto::record::opcode::OpCode;
use zklab_net::probe::login::Login;
use zklab_net::probe::session::SessionError;

use crate::cluster::ServerStart;
use crate::cluster::status::NodeStatus;
use crate::load::TreeFeatures;
use crate::node::EffectiveConfig;

/// The numbers of a release of Apache ZooKeeper.
type Release = [u8; 3];

/// The first stable release with containers, TTL znodes, `create2` and `removeWatches`.
pub(super) const RELEASE_3_5: Release = [3, 5, 5];
/// The release that added multi-reads, persistent watches and two queries.
pub(super) const RELEASE_3_6: Release = [3, 6, 0];
/// The release that added `whoAmI`.
const RELEASE_3_7: Release = [3, 7, 0];
/// The release that lets a connection have watches of several modes on one znode.
const RELEASE_3_9: Release = [3, 9, 0];
/// The release that stands for zkd, which has the requests of all.
const ZKD: Release = [u8::MAX; 3];

/// What all servers must have for a part of the script.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Requirement {
    Nothing,
    Since(Release),
    /// `extendedTypesEnabled` has this value.
    TtlZnodes(bool),
    PersistentWatches,
    /// Writes are checked against the current ACL. An Apache ZooKeeper 3.8.0 leader uses the old one
    /// until it has applied a `setACL`, which a follower may acknowledge before that.
    CurrentAcls,
    /// The `digest` scheme with its default algorithm.
    DigestScheme,
    /// `whoAmI`, and the `digest` scheme.
    Identities,
}

/// The releases and settings of an ensemble's servers.
#[derive(Clone, Debug)]
pub struct ServerFeatures {
    /// The oldest release. zkd has the requests of all.
    release: Release,
    /// The settings of each process so far, if they are known.
    configs: Vec<Option<EffectiveConfig>>,
    /// The identity of the script's sessions. Only an anonymous one can check ACLs and identities.
    pub(super) login: Option<Login>,
}

impl ServerFeatures {
    /// Returns the features of a lab that has started these processes, and has this status.
    #[must_use]
    pub fn of(starts: &[ServerStart], nodes: &[NodeStatus]) -> Self {
        let is_current = |start: &&ServerStart| {
            let last = starts.iter().rfind(|other| other.node == start.node);
            last == Some(start)
        };
        let current = starts.iter().filter(is_current);
        let releases = current.filter(|start| start.is_apache).map(|start| {
            let status = nodes.iter().find(|node| node.id == start.node);
            status.map_or_default(NodeStatus::release)
        });

        let configs = starts.iter().map(|start| start.config.clone());
        Self {
            release: releases.min().unwrap_or(ZKD),
            configs: configs.collect(),
            login: None,
        }
    }

    /// Returns the features for a script that logs in, if the settings or the ACL of `/` keep
    /// anonymous clients from running it.
    pub async fn with_required_login(
        &self,
        address: SocketAddr,
        timeout: Duration,
        login: &Login,
    ) -> Option<Self> {
        let requires_login = |config: &EffectiveConfig| config.requires_authentication;
        let is_required = self.configs.iter().flatten().any(requires_login)
            || (read_root_acl(address, timeout, login).await).is_ok_and(|acl| acl != Acl::open());
        is_required.then(|| Self {
            login: Some(login.clone()),
            ..self.clone()
        })
    }

    /// Returns what the `tree` operations may expect while the releases and settings stay the same.
    #[must_use]
    pub fn for_tree(&self, are_clocks_right: bool) -> TreeFeatures {
        let is_zkd = self.release == ZKD;
        let has_create2 = self.has(Requirement::Since(RELEASE_3_5));

        // Apache ZooKeeper reads the reaper's interval only from a JVM flag.
        let intervals = self
            .configs
            .iter()
            .map(|config| Some(config.as_ref()?.reaper_interval_us));
        let interval_us = intervals
            .collect::<Option<Vec<u64>>>()
            .and_then(|all| all.into_iter().max());

        TreeFeatures {
            has_user: self.has(Requirement::DigestScheme)
                && self.have_all(|config| !config.checks_acls_early),
            accepts_anonymous: self.have_all(|config| !config.requires_authentication),
            enforces_acls: self.has(Requirement::CurrentAcls)
                && self.have_all(|config| !config.skips_acl),
            has_create2,
            has_containers: has_create2 && self.have_all(|config| !config.reaps_unused_containers),
            has_ttl_znodes: are_clocks_right && self.has(Requirement::TtlZnodes(true)),
            mixes_watches: self.has(Requirement::Since(RELEASE_3_9)),
            reaper_interval: interval_us.filter(|_| is_zkd).map(Duration::from_micros),
            has_only_global_sessions: self.have_all(|config| !config.has_local_sessions),
        }
    }

    /// Returns true unless the servers skip the checks of ACLs for the script's sessions.
    pub(super) fn checks_acls(&self) -> bool {
        self.login.is_none() && !self.configs.iter().flatten().any(|config| config.skips_acl)
    }

    pub(super) fn has(&self, requirement: Requirement) -> bool {
        match requirement {
            Requirement::Nothing => true,
            Requirement::Since(release) => self.release >= release,
            Requirement::TtlZnodes(is_on) => {
                self.release >= RELEASE_3_5
                    && self.have_all(|config| config.has_ttl_znodes == is_on)
            }
            Requirement::PersistentWatches => {
                self.release >= RELEASE_3_6
                    && self.have_all(|config| !config.lacks_persistent_watches)
            }
            Requirement::CurrentAcls => self.release == ZKD,
            Requirement::DigestScheme => {
                self.login.is_none() && self.have_all(|config| config.has_sha1_digests)
            }
            Requirement::Identities => {
                self.release >= RELEASE_3_7 && self.has(Requirement::DigestScheme)
            }
        }
    }

    fn have_all(&self, has_setting: impl Fn(&EffectiveConfig) -> bool) -> bool {
        let mut configs = self.configs.iter();
        !self.configs.is_empty() && configs.all(|config| config.as_ref().is_some_and(&has_setting))
    }
}

async fn read_root_acl(
    address: SocketAddr,
    timeout: Duration,
    login: &Login,
) -> Result<Vec<Acl>, SessionError> {
    let mut session = login.open(address, timeout, None, timeout).await?;
    let body = session.read(OpCode::GetAcl, "/").await?.body;
    session.close().await?;
    Ok(Reader::new(&body).vector("acl")?.unwrap_or_default())
}

#[cfg(test)]
mod tests {
    use zklab_base::id::{NodeId, VotingRole};

    use super::*;

    /// Returns the features of nodes with these versions and lines of `zoo.cfg`.
    fn features(servers: &[(&str, &str)]) -> ServerFeatures {
        let mut starts = Vec::new();
        let mut nodes = Vec::new();
        for (number, (version, line)) in (1..).zip(servers) {
            let zoo_cfg = format!("dataDir=/d\nclientPort=1\n{line}");
            starts.push(ServerStart {
                t_us: 0,
                node: NodeId(number),
                membership: VotingRole::Voter,
                is_apache: *version != "zkd",
                config: EffectiveConfig::parse(&zoo_cfg, ""),
            });
            let status = serde_json::json!({
                "id": NodeId(number), "state": "serving", "membership": "voter", "addr": "",
                "version": version,
            });
            nodes.push(serde_json::from_value(status).unwrap());
        }
        ServerFeatures::of(&starts, &nodes)
    }

    #[test]
    fn oldest_release_decides() {
        let requirements = [
            Requirement::DigestScheme,
            Requirement::TtlZnodes(false),
            Requirement::PersistentWatches,
            Requirement::Identities,
        ];
        for (version, count) in [
            ("", 1),
            ("3.4.14", 1),
            ("3.5.4", 1),
            ("3.5.5", 2),
            ("3.5.10", 2),
            ("3.6.0", 3),
            ("3.7.0", 4),
            ("3.10.0", 4),
            ("zkd", 4),
        ] {
            let features = features(&[("zkd", ""), (version, ""), ("3.9.4", "")]);
            for (index, requirement) in requirements.into_iter().enumerate() {
                assert_eq!(features.has(requirement), index < count, "{version}");
            }
        }
    }

    #[test]
    fn every_server_needs_the_setting() {
        const TTL: &str = "extendedTypesEnabled=true";
        assert!(features(&[("zkd", TTL), ("zkd", TTL)]).has(Requirement::TtlZnodes(true)));

        for (line, requirement) in [
            (TTL, Requirement::TtlZnodes(true)),
            (TTL, Requirement::TtlZnodes(false)),
            ("watchManagerName=a.Other", Requirement::PersistentWatches),
            (
                "DigestAuthenticationProvider.enabled=false",
                Requirement::DigestScheme,
            ),
            (
                "DigestAuthenticationProvider.digestAlg=SHA-256",
                Requirement::Identities,
            ),
        ] {
            let features = features(&[("zkd", ""), ("zkd", line)]);
            assert!(!features.has(requirement), "{line}");
        }
    }
}
