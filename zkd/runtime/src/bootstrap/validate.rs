//! The validation that `zkd serve` runs before it starts, and that `zkd check` runs alone.
//!
//! Invariant: nothing here writes a file, takes a lock or listens on a port, so it is safe beside a
//! running server. It builds no data tree and cannot know whether a port is in use.

use std::collections::BTreeSet;
use std::fmt::Write as _;
use std::io::ErrorKind;
use std::net::Ipv6Addr;

use nix::unistd::{AccessFlags, access};
use zkd_config::{Config, MetricsProvider, canonical_host};
use zkd_proto::error::ExitStatus;
use zkd_replication::storage::{RealDisk, StorageError};
use zkd_state::data_state::DataReason;
use zkd_state::quorum::View;

use crate::data_layout::has_database;
use crate::driver::dynamic_config::StartupMemberList;
use crate::driver::root_acl;
use crate::error::ServeError;
use crate::kerberos;
use crate::net::endpoints::own_address_warning;
use crate::os::ip_family;
use crate::tls::{TlsReport, check_tls, own_certificate_errors};

/// Result of validating a configuration that a server can start with.
#[derive(Clone, Debug)]
pub struct ValidationReport {
    /// Problems that do not stop the start.
    pub warnings: Vec<String>,
    /// The member list, the users and the certificates, as comment lines without secrets.
    pub summary: String,
}

/// A configuration that has passed validation.
pub(crate) struct ValidatedConfig {
    /// The configuration with the member list applied.
    pub(crate) config: Config,
    pub(crate) members: StartupMemberList,
    pub(crate) view: View,
    tls: TlsReport,
}

/// Validates `config` as [`serve`](crate::serve) does before it starts, without side
/// effects.
///
/// # Errors
/// The error that `serve` would return.
pub fn validate(config: &Config) -> Result<ValidationReport, ServeError> {
    ip_family::set_ipv4_only(config.is_ipv4_only);
    let ValidatedConfig {
        config,
        members,
        tls,
        ..
    } = ValidatedConfig::new(config)?;

    let list = &members.members;
    let servers = list.member_lines().lines().map(str::to_owned).collect();
    let title = format!(
        "Member list (version {:x}) from {}",
        list.version, members.source
    );
    let mut summary = String::new();
    for (title, lines) in [
        (title.as_str(), servers),
        ("Users", config.describe_defined_users()),
        ("Certificates", tls.certificate_lines),
    ] {
        if !lines.is_empty() {
            let lines = lines.join("\n").replace(['\n', '\r'], "\n#   ");
            write!(summary, "\n# {title}:\n#   {lines}\n")
                .expect("writing to a String cannot fail");
        }
    }

    let mut warnings = [
        members.warnings,
        tls.warnings,
        unwritable_dir_warnings(&config),
        root_acl::describe_lockout(&config).into_iter().collect(),
        own_address_warning(&config).into_iter().collect(),
    ]
    .concat();

    match super::database::inspect(&config) {
        Ok(data) if data.is_fatal => {
            return Err(ServeError::new(ExitStatus::UnusableData, data.to_string()));
        }
        Ok(data) => {
            summary += &format!("\n# {}\n", data.finding().replace(['\n', '\r'], " "));
            if data.reason != DataReason::Intact {
                warnings.push(data.to_string());
            }
        }
        // The server may have other permissions, or may have just purged the file.
        Err(error @ StorageError::Io { .. }) => {
            warnings.push(format!("failed to determine the data state: {error}"))
        }
        Err(error) => return Err(error.into()),
    }
    Ok(ValidationReport { warnings, summary })
}

/// Returns the reasons why peers or clients would reject a server that [`validate`] accepts, or be
/// rejected by it: errors in its certificate and its Kerberos keys. They do not stop the start,
/// because they can be corrected while the server runs.
///
/// Only the `zkd` program can call this, because it starts the running executable as a Kerberos
/// helper process.
#[must_use]
pub fn credential_errors(config: &Config) -> Vec<String> {
    let Ok(members) = StartupMemberList::resolve(config) else {
        return Vec::new();
    };
    let config = members.effective_config();
    let mut errors = own_certificate_errors(&config);
    errors.extend(kerberos::check::credential_errors(&config));
    errors
}

impl ValidatedConfig {
    pub(crate) fn new(config: &Config) -> Result<Self, ServeError> {
        let members = StartupMemberList::resolve(config).map_err(ServeError::invalid_config)?;
        let mut config = members.effective_config();
        if !config.is_distributed() {
            // The only server of a list runs standalone, and then has no id.
            config.my_id = None;
        }

        let view = View::new(members.members.clone())
            .map_err(|error| ServeError::invalid_config(format!("{}: {error}", members.source)))?;
        if config.is_distributed() && !view.verifier().is_quorum(|_| true) {
            return Err(ServeError::invalid_config(format!(
                "{}: these groups and weights allow no quorum even with all servers up; give \
                 participants a weight above 0",
                members.source
            )));
        }

        if let Some(obstacle) = config.quorum_auth_problem() {
            return Err(ServeError::invalid_config(obstacle));
        }
        if let Some(lockout) = root_acl::describe_lockout(&config)
            && !has_database(&config)
        {
            return Err(ServeError::invalid_config(lockout));
        }

        kerberos::check::require_library(&config).map_err(ServeError::invalid_config)?;
        let tls = check_tls(&config).map_err(ServeError::invalid_config)?;
        validate_ports(&config)?;
        validate_ip_family(&config)?;
        validate_dirs(&config)?;

        Ok(Self {
            config,
            members,
            view,
            tls,
        })
    }
}

/// Checks that the server can use or create its directories.
fn validate_dirs(config: &Config) -> Result<(), ServeError> {
    let autocreate = config.datadir_autocreate;
    let Err(error) = RealDisk::validate(&config.data_dir, &config.data_log_dir, autocreate) else {
        return Ok(());
    };

    let advice = match &error {
        StorageError::Io { source, .. } => match source.kind() {
            ErrorKind::NotFound if !autocreate => {
                "; datadir.autocreate=false (or ZOO_DATADIR_AUTOCREATE_DISABLE) forbids creating \
                 it, so correct dataDir and dataLogDir, or run `zkd init`"
            }
            // The conversion below adds the advice for this kind.
            ErrorKind::PermissionDenied => "",
            _ => "; check dataDir and dataLogDir",
        },
        _ => "",
    };
    let mut error = ServeError::from(error);
    error.message += advice;
    Err(error)
}

/// A port that the server opens: the key that sets it, its host (`None` is any) and its number.
type ListenerAddress<'a> = (&'static str, Option<&'a str>, u16);

/// Rejects two listeners of this server on one address and port.
fn validate_ports(config: &Config) -> Result<(), ServeError> {
    let listeners = listeners(config);
    // `None` stands for all addresses, and so overlaps with any host.
    let address = |host: Option<&str>| {
        let host = host.map(canonical_host);
        host.filter(|host| host != "0.0.0.0")
    };

    for (index, &(key, host, port)) in listeners.iter().enumerate() {
        let conflicts = |&&(other_key, other_host, other_port): &&ListenerAddress<'_>| {
            let overlaps = address(host)
                .zip(address(other_host))
                .is_none_or(|(a, b)| a == b);
            other_key != key && other_port == port && overlaps
        };
        if let Some((other, _, _)) = listeners[..index].iter().find(conflicts) {
            return Err(ServeError::new(
                ExitStatus::BindFailed,
                format!(
                    "{}: {other} and {key} both use port {port}; change one of them",
                    config.file
                ),
            ));
        }
    }
    Ok(())
}

/// Rejects a port that has only IPv6 addresses while IPv6 is disabled.
fn validate_ip_family(config: &Config) -> Result<(), ServeError> {
    if !config.is_ipv4_only {
        return Ok(());
    }

    let is_ipv6 = |host: Option<&str>| {
        let literal = host.map(|host| host.trim_matches(['[', ']']).parse::<Ipv6Addr>());
        matches!(literal, Some(Ok(ip)) if !ip.is_unspecified() && ip.to_ipv4_mapped().is_none())
    };
    let listeners = listeners(config);
    for (key, _, _) in &listeners {
        let mut of_key = listeners.iter().filter(|(other, _, _)| other == key);
        if of_key.all(|(_, host, _)| is_ipv6(*host)) {
            let message = format!(
                "{}: {key} has only an IPv6 address, but java.net.preferIPv4Stack=true disables \
                 IPv6; change one of them",
                config.file
            );
            return Err(ServeError::new(ExitStatus::BindFailed, message));
        }
    }
    Ok(())
}

fn listeners(config: &Config) -> Vec<ListenerAddress<'_>> {
    let admin = &config.admin;
    let tls = &config.tls;
    let has_metrics = admin.metrics == MetricsProvider::Prometheus;
    let optional = [
        (
            "clientPort",
            config.client_port_address.as_deref(),
            config.client_port,
        ),
        (
            "secureClientPort",
            tls.client_port_address.as_deref(),
            tls.client_port,
        ),
        (
            "admin.serverPort",
            Some(&admin.address),
            (admin.enabled && !admin.is_for_health_checks).then_some(admin.port),
        ),
        (
            "metricsProvider.httpPort",
            Some(&admin.metrics_address),
            has_metrics.then_some(admin.metrics_port),
        ),
    ];
    let mut listeners: Vec<ListenerAddress<'_>> = optional
        .into_iter()
        .filter_map(|(key, host, port)| Some((key, host, port?)))
        .collect();

    for address in config.my_spec().iter().flat_map(|own| &own.addresses) {
        let host = (!config.quorum_listen_on_all_ips).then_some(address.host.as_str());
        listeners.push(("the quorum port", host, address.quorum_port));
        listeners.push(("the election port", host, address.election_port));
    }
    listeners
}

/// Warns about data directories from which the server can start, but to which it cannot write.
fn unwritable_dir_warnings(config: &Config) -> Vec<String> {
    let directories = [&config.data_dir, &config.data_log_dir].map(|dir| dir.join("version-2"));
    let directories = BTreeSet::from(directories).into_iter();
    let read_only =
        directories.filter(|dir| dir.exists() && access(dir, AccessFlags::W_OK).is_err());
    let advice = "not writable by this user; the server would stop when it creates a file there";
    let warnings = read_only.map(|dir| format!("{}: {advice}", dir.display()));
    warnings.collect()
}
