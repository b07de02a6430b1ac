//! Validates ensemble settings, and applies the dynamic file and `myid`.

use std::collections::BTreeMap;
use std::net::IpAddr;

use zkd_proto::ids::ServerId;

use crate::error::{ConfigError, ConfigWarning, Problem, SourceLocation};
use crate::membership::{
    ANY_ADDRESS, LearnerType, Membership, ServerSpec, bracket_host, canonical_host,
};
use crate::{Config, properties, settings};

/// Largest server id that guarantees unique session ids, which contain 8 bits of the server id.
const SERVER_ID_MAX_FOR_SESSIONS: i64 = 255;
/// Largest server id with TTL znodes enabled. 255 in the top byte of `ephemeralOwner` marks a TTL
/// znode.
const SERVER_ID_MAX_WITH_TTL: i64 = 254;
/// Largest server id with 3.5.3-style TTL znodes, which use every negative `ephemeralOwner`.
const SERVER_ID_MAX_WITH_TTL_353: i64 = 127;

/// Errors and warnings found in one file.
pub(crate) struct Diagnostics {
    file: String,
    pub(crate) problems: Vec<Problem>,
    pub(crate) warnings: Vec<ConfigWarning>,
}

impl Diagnostics {
    fn new(file: &str) -> Self {
        Self {
            file: file.to_owned(),
            problems: Vec::new(),
            warnings: Vec::new(),
        }
    }

    fn problem(&mut self, key: &str, what: impl Into<String>) {
        self.problems.push(Problem {
            place: SourceLocation::without_line(&self.file),
            key: Some(key.to_owned()),
            value: None,
            what: what.into(),
        });
    }

    fn warn(&mut self, what: impl Into<String>) {
        self.warnings.push(ConfigWarning {
            place: SourceLocation::without_line(&self.file),
            what: what.into(),
        });
    }

    /// Returns the configuration with the warnings, or an error if there are problems.
    fn into_result(self, config: Config) -> Result<(Config, Vec<ConfigWarning>), ConfigError> {
        if self.problems.is_empty() {
            return Ok((config, self.warnings));
        }
        Err(ConfigError {
            problems: self.problems,
        })
    }
}

/// Validates a configuration whose member list is known.
pub(crate) fn validate(config: &Config, file: &str) -> Diagnostics {
    let mut diagnostics = Diagnostics::new(file);
    check_member_counts(config, &mut diagnostics);
    if config.is_distributed() {
        check_ensemble_settings(config, &mut diagnostics);
        check_election_ports(config, &mut diagnostics);
        // With a JAAS file, this check runs after the file has been loaded.
        let has_file = config.auth.jaas_file.is_some();
        if let Some(what) = config.quorum_auth_problem().filter(|_| !has_file) {
            diagnostics.problem("quorum.auth.enableSasl", what);
        }
    } else if config.client_port.is_none() && config.tls.client_port.is_none() {
        let mut servers = config.servers.servers.values();
        if !servers.any(|server| server.client.is_some()) {
            diagnostics.warn("clientPort is not set: this server accepts no clients");
        }
    }
    diagnostics
}

/// Checks the numbers of voters and observers.
fn check_member_counts(config: &Config, diagnostics: &mut Diagnostics) {
    let voters = config.servers.voters().len();
    if voters == 0 && !config.standalone_enabled {
        let what = "missing: standaloneEnabled=false requires at least one participant";
        diagnostics.problem("server.N", what);
    }
    if !config.servers.observers().is_empty() && !config.is_distributed() {
        diagnostics.problem(
            "server.N",
            "observers require at least two participants, or one with standaloneEnabled=false",
        );
    }

    match voters {
        1 if config.standalone_enabled => diagnostics.warn(
            "only one participant: running in standalone mode; set standaloneEnabled=false for an \
             ensemble of one",
        ),
        // With groups and weights, the number of participants does not determine the quorum.
        _ if config.servers.is_hierarchical() => {}
        2 => diagnostics
            .warn("No server failure will be tolerated with two participants; three tolerate one"),
        n if n > 2 && n % 2 == 0 => diagnostics.warn(format!(
            "{n} participants tolerate no more failures than {}; consider an odd number of servers",
            n - 1
        )),
        _ => {}
    }
}

/// Checks the settings that only an ensemble requires.
fn check_ensemble_settings(config: &Config, diagnostics: &mut Diagnostics) {
    for (key, value, usual) in [
        ("initLimit", config.init_limit, 10),
        ("syncLimit", config.sync_limit, 5),
    ] {
        if value == 0 {
            let what =
                format!("missing: required for an ensemble, in ticks; a typical value is {usual}");
            diagnostics.problem(key, what);
        }
    }
    for server in config.servers.servers.values() {
        if server.addresses.len() > 1 && !config.multi_address_enabled {
            diagnostics.problem(
                &format!("server.{}", server.id),
                "multiple addresses separated by '|' require multiAddress.enabled=true on every \
                 server",
            );
        }
    }
}

/// Warns if two servers share an election address. They may share a quorum port, because only the
/// leader opens it.
fn check_election_ports(config: &Config, diagnostics: &mut Diagnostics) {
    let mut seen: BTreeMap<(&str, u16), ServerId> = BTreeMap::new();
    for server in config.servers.servers.values() {
        for address in &server.addresses {
            let endpoint = (address.host.as_str(), address.election_port);
            let other = *seen.entry(endpoint).or_insert(server.id);
            if other != server.id {
                diagnostics.warn(format!(
                    "server.{other} and server.{} both use the election address {}:{}; only one \
                     of them can bind it",
                    server.id,
                    bracket_host(endpoint.0),
                    endpoint.1
                ));
            }
        }
    }
}

/// Sets the member list from a dynamic file, and its version from the file name.
pub(crate) fn with_dynamic(
    mut config: Config,
    text: &str,
    file: &str,
) -> Result<(Config, Vec<ConfigWarning>), ConfigError> {
    let mut membership = Membership::parse_file(text, file)?;
    let inside = properties::parse(text, file).unwrap_or_default();
    if let Some(property) = inside
        .into_iter()
        .find(|property| property.key == "version")
    {
        return Err(ConfigError {
            problems: vec![Problem {
                place: property.place,
                key: Some(property.key),
                value: Some(property.value),
                what: "the version belongs in the file name, not in the file's contents".into(),
            }],
        });
    }

    let suffix = file.rsplit_once('.').map_or("", |(_, suffix)| suffix);
    membership.version = i64::from_str_radix(suffix, 16).unwrap_or(0);
    config.servers = membership;
    validate(&config, file).into_result(config)
}

/// Sets this server's id from the text of `myid`, and applies its `server.N` line.
pub(crate) fn with_my_id(
    mut config: Config,
    text: &str,
    file: &str,
) -> Result<(Config, Vec<ConfigWarning>), ConfigError> {
    let fail = |what| ConfigError::without_line_number(file, what);
    let first = text.lines().next().unwrap_or_default().trim();
    let id = first.parse().map(ServerId).map_err(|_| {
        fail(format!(
            "{first:?} is not a server id: expected one line with an integer, such as 1"
        ))
    })?;

    let (id_max, key) = if config.emulate_353_ttl_nodes {
        (SERVER_ID_MAX_WITH_TTL_353, "emulate353TTLNodes")
    } else {
        (SERVER_ID_MAX_WITH_TTL, "extendedTypesEnabled")
    };
    if config.extended_types_enabled && id.0 > id_max {
        return Err(fail(format!(
            "id {id} is too large: with {key}=true the maximum is {id_max}"
        )));
    }

    let mut diagnostics = Diagnostics::new(file);
    if !(0..=SERVER_ID_MAX_FOR_SESSIONS).contains(&id.0) {
        diagnostics.warn(format!(
            "id {id} is outside 0 to {SERVER_ID_MAX_FOR_SESSIONS}: two servers may generate the same session \
             ids"
        ));
    }

    config.my_id = Some(id);
    match config.servers.servers.get(&id).cloned() {
        Some(server) => {
            adopt_secure_address(&mut config, &server)
                .map_err(|what| ConfigError::without_line_number(&config.file, what))?;
            adopt_role(&mut config, &server, &mut diagnostics);
            adopt_client_address(&mut config, server, &mut diagnostics).map_err(fail)?;
        }
        None if config.is_distributed() => {
            let ids: Vec<String> = config
                .servers
                .servers
                .keys()
                .map(ToString::to_string)
                .collect();
            return Err(fail(format!(
                "id {id} is not in the list of servers of {}: expected one of {}",
                config.file,
                ids.join(", ")
            )));
        }
        None => {}
    }
    diagnostics.into_result(config)
}

/// Replaces the member list and applies this server's new entry.
pub(crate) fn with_members(mut config: Config, members: Membership) -> Result<Config, ConfigError> {
    let fail = |what| ConfigError::without_line_number("the list of servers", what);
    let Some(id) = config.my_id else {
        return Err(fail("the id of this server is not known yet".to_owned()));
    };
    let Some(server) = members.server(id).cloned() else {
        return Err(fail(format!("it does not contain this server (id {id})")));
    };
    // A line without a client address keeps the current client port.
    if server.client.is_some() {
        config.client_port = None;
        config.client_port_address = None;
    }
    if server.secure_client.is_some() {
        config.tls.client_port = None;
        config.tls.client_port_address = None;
    }
    config.servers = members;
    let mut diagnostics = Diagnostics::new(&config.file);
    adopt_role(&mut config, &server, &mut diagnostics);
    adopt_secure_address(&mut config, &server).map_err(fail)?;
    adopt_client_address(&mut config, server, &mut diagnostics).map_err(fail)?;
    Ok(config)
}

/// Takes this server's role from the member list, which overrides `peerType`. Only an explicit
/// `peerType=observer` can conflict, because `participant` is the default.
fn adopt_role(config: &mut Config, server: &ServerSpec, diagnostics: &mut Diagnostics) {
    if config.peer_type != server.role && config.peer_type == LearnerType::Observer {
        diagnostics.warn(format!(
            "peerType is {}, but server.{} specifies {}; using the server line",
            config.peer_type, server.id, server.role
        ));
    }
    config.peer_type = server.role;
}

/// Reconciles the client address in the `server.N` line with `clientPort`. If only one is set,
/// copies it to the other.
fn adopt_client_address(
    config: &mut Config,
    mut server: ServerSpec,
    diagnostics: &mut Diagnostics,
) -> Result<(), String> {
    let configured = config.client_port.map(|port| {
        let host = config.client_port_address.as_deref();
        (canonical_host(host.unwrap_or(ANY_ADDRESS)), port)
    });
    match (&server.client, configured) {
        (None, Some(address)) => {
            server.client = Some(address);
            server.client_from_static = true;
            config.servers.servers.insert(server.id, server);
        }
        (Some(line), Some(configured)) if addresses_conflict(line, &configured) => {
            let text = |(host, port): &(String, u16)| format!("{}:{port}", bracket_host(host));
            return Err(format!(
                "the client address of server.{} (this server) is {}, but clientPort and \
                 clientPortAddress specify {}; set only one of them, or make them equal",
                server.id,
                text(line),
                text(&configured)
            ));
        }
        (Some((host, port)), _) => {
            config.client_port = Some(*port);
            config.client_port_address = Some(host.clone()).filter(|host| host != ANY_ADDRESS);
        }
        (None, None) if config.tls.client_port.is_some() => {}
        (None, None) => {
            diagnostics.warn("no client port is configured for this server: it accepts no clients");
        }
    }
    Ok(())
}

/// Reconciles the TLS client address in the third part of the `server.N` line with
/// `secureClientPort`.
fn adopt_secure_address(config: &mut Config, server: &ServerSpec) -> Result<(), String> {
    let Some(line) = &server.secure_client else {
        return Ok(());
    };

    let host = config.tls.client_port_address.as_deref();
    let configured = config.tls.client_port.map(|port| {
        let host = canonical_host(host.unwrap_or(ANY_ADDRESS));
        (host, port)
    });
    if let Some(of_file) = configured.filter(|of_file| addresses_conflict(line, of_file)) {
        let text = |(host, port): &(String, u16)| format!("{}:{port}", bracket_host(host));
        return Err(format!(
            "the TLS client address of server.{} (this server) is {}, but secureClientPort and \
             secureClientPortAddress specify {}; set only one of them, or make them equal",
            server.id,
            text(line),
            text(&of_file)
        ));
    }

    let (host, port) = line.clone();
    config.tls.client_port = Some(port);
    config.tls.client_port_address = Some(host).filter(|host| host != ANY_ADDRESS);

    let mut findings = settings::tls::validate(config).into_iter();
    match findings.find(|finding| finding.is_fatal) {
        Some(fatal) => Err(format!("{}: {}", fatal.key, fatal.message)),
        None => Ok(()),
    }
}

/// Returns true if a `server.N` line conflicts with `clientPort` and `clientPortAddress`. A
/// wildcard `clientPortAddress` matches any host. Host names are not compared, because two names
/// may resolve to one address.
fn addresses_conflict(line: &(String, u16), configured: &(String, u16)) -> bool {
    let address = |host: &str| match host {
        "localhost" => Some(IpAddr::from([127, 0, 0, 1])),
        _ => host.parse::<IpAddr>().ok(),
    };
    let hosts_differ = match (address(&line.0), address(&configured.0)) {
        (_, Some(of_file)) if of_file.is_unspecified() => false,
        (Some(line), Some(of_file)) => line != of_file,
        _ => false,
    };
    line.1 != configured.1 || hosts_differ
}
