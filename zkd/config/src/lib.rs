//! Parses and validates `zoo.cfg`, JVM flags and JAAS files into one typed [`Config`].
//!
//! Invariants: this module reads no file and resolves no name; callers pass in the text. Each
//! default is defined once, in [`Config::default`], and each key once, in the tables of `keys` and
//! `settings`. Nothing is ignored silently: an unknown key causes a warning with a suggestion, and
//! a security setting that zkd cannot honor is an error. Counterpart: `QuorumPeerConfig`.
//!
//! This is an internal crate of zkd. ARCHITECTURE.md shows its place among the others.

mod auth_to_local;
mod client;
mod context;
mod dynamic;
mod effective;
mod ensemble;
mod env;
mod error;
mod four_letter;
mod jaas;
mod launch;
mod launch_inputs;
mod membership;
mod other_images;
mod parse;
mod properties;
#[cfg(test)]
mod reference;
mod script;
mod secrets;
mod settings;
mod unknown_keys;
mod unsupported;

use std::collections::BTreeSet;
use std::path::PathBuf;

pub use auth_to_local::AuthToLocalRules;
pub use client::ClientSettings;
pub use dynamic::{dynamic_file_name, dynamic_file_version, dynamic_text, rewrite_static_config};
pub use effective::{ConfigLine, LineStatus, without_secrets};
pub use env::{ContainerEnvConfig, EnvLookup, client_flags, jvm_flags, system_properties};
pub use error::{ConfigError, ConfigWarning, Problem, SourceLocation};
pub use four_letter::{FourLetterWord, Whitelist};
pub use jaas::{Jaas, KerberosLogin, KerberosSource, LoginModule};
pub use launch::{
    DEBIAN_FLAGS_VARIABLE, FLAG_VARIABLES, FlagDifference, ProcessSettings, ServerLaunch,
    compare_flags, flags_error, script_flags, split_jvm_arguments,
};
pub use launch_inputs::LaunchInput;
pub use membership::{
    LearnerType, Membership, ServerAddress, ServerSpec, bracket_host, canonical_host,
};
pub use other_images::{ImageSources, ImageVariables};
pub use parse::ParsedConfig;
pub use properties::{Property, decode_text};
pub use script::{Script, ShellVariables};
pub use settings::ThrottleConfig;
pub use settings::admin::{AdminConfig, MetricsProvider};
pub use settings::auth::{AuthSettings, DigestAlgorithm, JaasRole, Scheme, Schemes};
pub use settings::features::FeatureConfig;
pub use settings::kerberos::KerberosSettings;
pub use settings::quorum_auth::QuorumAuth;
pub use settings::tls::{CIPHER_SUITES, ClientAuth, StoreFile, TlsConfig, TlsSettings};
use zkd_proto::ids::ServerId;
pub use zkd_proto::sasl::Secret;

/// Compression method of a snapshot file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SnapshotCompression {
    /// No compression.
    None,
    /// gzip; the file name ends in `.gz`.
    Gz,
    /// Snappy; the file name ends in `.snappy`.
    Snappy,
}

/// The complete configuration of one server, with all defaults applied.
#[derive(Clone, Debug, PartialEq)]
pub struct Config {
    /// Name of the configuration file as the user gave it. Empty for the built-in default.
    pub file: String,
    /// Directory for snapshots and `myid` (`dataDir`).
    pub data_dir: PathBuf,
    /// Directory for transaction logs (`dataLogDir`). Defaults to `data_dir`.
    pub data_log_dir: PathBuf,
    /// The plaintext client port (`clientPort`). `None` disables it.
    pub client_port: Option<u16>,
    /// Bind address of the client port (`clientPortAddress`). `None` binds all addresses.
    pub client_port_address: Option<String>,
    /// Listen backlog of the client port (`clientPortListenBacklog`). `None` uses zkd's default.
    pub client_port_listen_backlog: Option<u32>,
    /// Listens and connects to other servers only over IPv4 (`java.net.preferIPv4Stack`).
    pub is_ipv4_only: bool,
    /// Settings for the process, from the operator's scripts.
    pub process: ProcessSettings,
    /// Throttling and overload settings.
    pub load: ThrottleConfig,
    /// Optional ensemble features, such as read-only mode and local sessions.
    pub modes: FeatureConfig,
    /// Length of a tick in ms (`tickTime`).
    pub tick_time_ms: u64,
    /// Ticks a learner may take to connect and synchronize (`initLimit`).
    pub init_limit: u32,
    /// Ticks without a packet after which a leader or learner drops the connection (`syncLimit`).
    pub sync_limit: u32,
    /// Maximum connections per client address (`maxClientCnxns`). 0 means no limit.
    pub max_client_cnxns: u32,
    /// Maximum client connections in total (`maxCnxns`). 0 means no limit.
    pub max_cnxns: u32,
    /// Maximum bytes buffered for all client connections together: unsent responses and events,
    /// requests in flight and partial requests (`clientMemoryMaxBytes`). `None` means half of the
    /// memory that znodes, watches and connections leave free.
    pub client_memory_max_bytes: Option<u64>,
    /// Number of extra threads for client connections (`nio.numSelectorThreads`). With 0, the
    /// event-loop thread serves them. `None` derives it from the number of CPUs.
    pub client_threads: Option<u32>,
    /// A connection that has not established a session is closed after this many ms
    /// (`nio.sessionlessCnxnTimeout`).
    pub sessionless_timeout_ms: u64,
    /// Shortest session timeout granted, in ms (`minSessionTimeout`, else two ticks).
    pub min_session_timeout_ms: i32,
    /// Longest session timeout granted, in ms (`maxSessionTimeout`, else twenty ticks).
    pub max_session_timeout_ms: i32,
    /// Transactions between snapshots (`snapCount`), at least 2.
    pub snap_count: u32,
    /// Bytes of transaction log between snapshots (`snapSizeLimitInKb`). 0 means no limit.
    pub snap_size_limit_bytes: u64,
    /// Whether `snapCount` or `snapSizeLimitInKb` is set. Otherwise the interval between snapshots
    /// follows the size of the tree.
    pub has_snapshot_limits: bool,
    /// Bytes by which a transaction log file is preallocated at a time (`preAllocSize`, given in
    /// KiB).
    pub pre_alloc_size_bytes: u64,
    /// Committed transactions kept in memory for DIFF synchronization (`commitLogCount`).
    pub commit_log_count: usize,
    /// Compression for new snapshots (`snapshot.compression.method`). All methods can be read.
    pub snapshot_compression: SnapshotCompression,
    /// Allows startup with transaction logs but no snapshot (`snapshot.trust.empty`).
    pub snapshot_trust_empty: bool,
    /// Allows startup with a history that is known to be corrupt or incomplete
    /// (`history.trust.damaged`).
    pub history_trust_damaged: bool,
    /// Create missing directories (`datadir.autocreate`).
    pub datadir_autocreate: bool,
    /// Allows startup with no data and no `initialize` marker (`db.autocreate`).
    pub db_autocreate: bool,
    /// Snapshots kept by a purge (`autopurge.snapRetainCount`), at least 3.
    pub snap_retain_count: u32,
    /// Interval between purges in ms (`autopurge.purgeInterval`, given in hours or with a unit). 0
    /// disables the periodic purge.
    pub purge_interval_ms: u64,
    /// True if `autopurge.purgeInterval` is set to 0. Otherwise a server also purges when its disk
    /// is nearly full.
    pub never_purges: bool,
    /// Calls fsync on the transaction log before acknowledging (`forceSync`). `false` can lose
    /// acknowledged writes.
    pub force_sync: bool,
    /// An fsync that takes longer than this many ms is logged (`fsync.warningthresholdms`).
    pub fsync_warning_threshold_ms: u64,
    /// Maximum size of a packet or of znode data in bytes (`jute.maxbuffer`).
    pub jute_max_buffer: usize,
    /// Extra bytes allowed for records between servers (`jute.maxbuffer.extrasize`).
    pub jute_max_buffer_extra: usize,
    /// Outstanding requests at which the server stops reading from clients
    /// (`globalOutstandingLimit`).
    pub global_outstanding_limit: u32,
    /// Runs a single server standalone instead of as an ensemble of one (`standaloneEnabled`).
    pub standalone_enabled: bool,
    /// Allows clients to change the member list with `reconfig` (`reconfigEnabled`).
    pub reconfig_enabled: bool,
    /// Binds the quorum and election ports on all addresses (`quorumListenOnAllIPs`).
    pub quorum_listen_on_all_ips: bool,
    /// Attempts to bind the election port (`electionPortBindRetry`). 0 means no limit.
    pub election_port_bind_retry: u32,
    /// Timeout for connecting to an election port, in ms (`cnxTimeout`).
    pub cnx_timeout_ms: u64,
    /// Initial interval for resending votes, in ms (`fastleader.minNotificationInterval`).
    pub min_notification_interval_ms: u64,
    /// Maximum interval for resending votes, in ms (`fastleader.maxNotificationInterval`).
    pub max_notification_interval_ms: u64,
    /// Lets the leader accept client connections (`leaderServes`).
    pub leader_serves: bool,
    /// This server's role (`peerType`). Its entry in the member list takes precedence.
    pub peer_type: LearnerType,
    /// The enabled four-letter words (`4lw.commands.whitelist`).
    pub four_letter_whitelist: Whitelist,
    /// TTL nodes may be created (`extendedTypesEnabled`).
    pub extended_types_enabled: bool,
    /// Also recognizes TTL znodes in the encoding of ZooKeeper 3.5.3 (`emulate353TTLNodes`).
    pub emulate_353_ttl_nodes: bool,
    /// Interval between checks for empty containers and expired TTL znodes, in ms
    /// (`znode.container.checkIntervalMs`).
    pub container_check_interval_ms: u64,
    /// Containers removed per minute at most (`znode.container.maxPerMinute`).
    pub container_max_per_minute: u32,
    /// A container that never had a child is removed after this time, in ms
    /// (`znode.container.maxNeverUsedIntervalMs`); 0 is never.
    pub container_max_never_used_ms: u64,
    /// Rejects writes that exceed a hard quota (`enforceQuota`).
    pub enforce_quota: bool,
    /// `super:<digest>` of the super user (`DigestAuthenticationProvider.superDigest`).
    pub super_digest: Option<String>,
    /// Clients must authenticate by one of `enforced_schemes` (`enforce.auth.enabled`).
    pub enforce_auth: bool,
    /// The schemes that satisfy `enforce_auth` (`enforce.auth.schemes`). Empty unless
    /// authentication is enforced.
    pub enforced_schemes: Vec<String>,
    /// No ACL is checked (`skipACL`).
    pub skip_acl: bool,
    /// Further authentication settings: providers, SASL and auditing.
    pub auth: AuthSettings,
    /// SASL between servers (`quorum.auth.*`).
    pub quorum_auth: QuorumAuth,
    /// Maintains and compares the digest of the data tree (`digest.enabled`).
    pub digest_enabled: bool,
    /// Lists a session's ephemeral znodes in its `closeSession` transaction
    /// (`closeSessionTxn.enabled`).
    pub close_session_txn_enabled: bool,
    /// More than one address per server is allowed (`multiAddress.enabled`).
    pub multi_address_enabled: bool,
    /// File with the member list (`dynamicConfigFile`), if that is not in `zoo.cfg`.
    pub dynamic_config_file: Option<PathBuf>,
    /// Settings of the admin server and the metrics endpoint (`admin.*`, `metricsProvider.*`).
    pub admin: AdminConfig,
    /// TLS settings for the client, quorum and election ports.
    pub tls: TlsConfig,
    /// The member list. Empty if there are no `server.N` lines.
    pub servers: Membership,
    /// This server's id, from `myid`.
    pub my_id: Option<ServerId>,
}

impl Default for Config {
    /// Returns the built-in configuration: standalone on 127.0.0.1:2181, with data in `./zkd-data`.
    ///
    /// It also supplies the value of every key that a file omits, except that a file must set
    /// `dataDir`, and gets no default for `clientPort` and `clientPortAddress`.
    fn default() -> Self {
        Self {
            file: String::new(),
            data_dir: PathBuf::from("zkd-data"),
            data_log_dir: PathBuf::from("zkd-data"),
            client_port: Some(2181),
            client_port_address: Some("127.0.0.1".to_owned()),
            client_port_listen_backlog: None,
            is_ipv4_only: false,
            process: ProcessSettings::default(),
            load: ThrottleConfig::default(),
            modes: FeatureConfig::default(),
            tick_time_ms: 3000,
            init_limit: 0,
            sync_limit: 0,
            max_client_cnxns: 60,
            max_cnxns: 0,
            client_memory_max_bytes: None,
            client_threads: None,
            sessionless_timeout_ms: 10_000,
            min_session_timeout_ms: 6_000,
            max_session_timeout_ms: 60_000,
            snap_count: 100_000,
            snap_size_limit_bytes: 4_194_304 * 1024,
            has_snapshot_limits: false,
            pre_alloc_size_bytes: 65_536 * 1024,
            commit_log_count: 500,
            snapshot_compression: SnapshotCompression::None,
            snapshot_trust_empty: false,
            history_trust_damaged: false,
            datadir_autocreate: true,
            db_autocreate: true,
            snap_retain_count: 3,
            purge_interval_ms: 0,
            never_purges: false,
            force_sync: true,
            fsync_warning_threshold_ms: 1000,
            jute_max_buffer: 0xf_ffff,
            jute_max_buffer_extra: 0xf_ffff,
            global_outstanding_limit: 1000,
            standalone_enabled: true,
            reconfig_enabled: false,
            quorum_listen_on_all_ips: false,
            election_port_bind_retry: 3,
            cnx_timeout_ms: 5000,
            min_notification_interval_ms: 200,
            max_notification_interval_ms: 60_000,
            leader_serves: true,
            peer_type: LearnerType::Participant,
            four_letter_whitelist: Whitelist::Words(BTreeSet::from([FourLetterWord::Srvr])),
            extended_types_enabled: false,
            emulate_353_ttl_nodes: false,
            container_check_interval_ms: 60_000,
            container_max_per_minute: 10_000,
            container_max_never_used_ms: 0,
            enforce_quota: false,
            super_digest: None,
            enforce_auth: false,
            enforced_schemes: Vec::new(),
            skip_acl: false,
            auth: AuthSettings::default(),
            quorum_auth: QuorumAuth::default(),
            digest_enabled: true,
            close_session_txn_enabled: true,
            multi_address_enabled: false,
            dynamic_config_file: None,
            admin: AdminConfig::default(),
            tls: TlsConfig::default(),
            servers: Membership::default(),
            my_id: None,
        }
    }
}

impl Config {
    /// Parses and validates the text of a `zoo.cfg`. `file` is used only in messages.
    ///
    /// If [`Config::dynamic_config_file`] is set in the result, pass that file's text to
    /// [`Config::with_dynamic`]. If [`Config::is_distributed`] is true, pass the text of `myid` to
    /// [`Config::with_my_id`].
    ///
    /// # Errors
    /// Reports all problems in the file together.
    pub fn parse(text: &str, file: &str) -> Result<(Self, Vec<ConfigWarning>), ConfigError> {
        let reading = Self::parse_with_extra(text, file, Vec::new())?;
        Ok((reading.config, reading.warnings))
    }

    /// Like [`Config::parse`], but also applies `extra` properties from JVM flags or container
    /// variables. The result includes the status of each line.
    ///
    /// # Errors
    /// See [`Config::parse`].
    pub fn parse_with_extra(
        text: &str,
        file: &str,
        extra: Vec<Property>,
    ) -> Result<ParsedConfig, ConfigError> {
        let mut properties = extra;
        let found = properties::parse(text, file).map_err(|problem| ConfigError {
            problems: vec![problem],
        })?;
        properties.extend(found);
        parse::build_config(properties, file)
    }

    /// Sets the member list from the text of the dynamic configuration file. Its name may end in
    /// the version, as in `zoo.cfg.dynamic.100000000`.
    ///
    /// # Errors
    /// Fails on a malformed line, a `version` line (the version belongs in the file name) or an
    /// invalid member list.
    pub fn with_dynamic(
        self,
        text: &str,
        file: &str,
    ) -> Result<(Self, Vec<ConfigWarning>), ConfigError> {
        ensemble::with_dynamic(self, text, file)
    }

    /// Sets this server's id from the text of `myid`. `file` is used only in messages.
    ///
    /// # Errors
    /// Fails if the id is not a number, is not in the member list or is too large for TTL znodes,
    /// or if its `server.N` line conflicts with `clientPort`.
    pub fn with_my_id(
        self,
        text: &str,
        file: &str,
    ) -> Result<(Self, Vec<ConfigWarning>), ConfigError> {
        ensemble::with_my_id(self, text, file)
    }

    /// Replaces the member list. This server's id must already be known.
    ///
    /// # Errors
    /// Fails if this server is not in the list, or if its line conflicts with `clientPort`.
    pub fn with_members(self, members: Membership) -> Result<Self, ConfigError> {
        ensemble::with_members(self, members)
    }

    /// Returns true if the server runs in an ensemble: there are several voters, or there is one
    /// and `standaloneEnabled=false`.
    #[must_use]
    pub fn is_distributed(&self) -> bool {
        match self.servers.voters().len() {
            0 => false,
            1 => !self.standalone_enabled,
            _ => true,
        }
    }

    /// Returns the reason why quorum SASL cannot work as configured, if there is one.
    #[must_use]
    pub fn quorum_auth_problem(&self) -> Option<String> {
        settings::quorum_auth::jaas_problem(self)
    }

    /// Returns this server's entry in the member list.
    #[must_use]
    pub fn my_spec(&self) -> Option<&ServerSpec> {
        self.servers.server(self.my_id?)
    }

    /// Returns the host and port of the plaintext client port. A host of `None` means all
    /// addresses.
    #[must_use]
    pub fn client_address(&self) -> Option<(Option<&str>, u16)> {
        self.client_port
            .map(|port| (self.client_port_address.as_deref(), port))
    }

    /// Returns `initLimit` in milliseconds.
    #[must_use]
    pub fn init_limit_ms(&self) -> u64 {
        u64::from(self.init_limit) * self.tick_time_ms
    }

    /// Returns `syncLimit` in milliseconds.
    #[must_use]
    pub fn sync_limit_ms(&self) -> u64 {
        u64::from(self.sync_limit) * self.tick_time_ms
    }
}
