//! Checks of a server's Kerberos credentials before it starts.

use zkd_config::{Config, JaasRole, KerberosLogin, ServerAddress};
use zkd_state::auth::sasl::kerberos::Identity;

use super::frame::HelperResponse;
use super::process::BlockingHelper;
use super::{FIRST_EXCHANGE_ID, SELF_TEST_ID, gss, names};

/// Returns the sections that a server with `config` uses and that need Kerberos.
fn kerberos_sections(config: &Config) -> Vec<(&str, JaasRole, KerberosLogin)> {
    let quorum = &config.quorum_auth;
    let mut sections = vec![(&config.auth.sasl_section, JaasRole::Accepts)];
    if quorum.enabled && config.is_distributed() {
        sections.push((&quorum.server_section, JaasRole::Accepts));
        sections.push((&quorum.learner_section, JaasRole::LogsIn));
    }
    let logins = sections.into_iter().filter_map(|(section, role)| {
        Some((section.as_str(), role, config.auth.jaas.kerberos(section)?))
    });
    logins.collect()
}

/// Rejects a configuration that needs Kerberos if this program cannot provide it.
pub(crate) fn require_library(config: &Config) -> Result<(), String> {
    let Some((section, ..)) = kerberos_sections(config).into_iter().next() else {
        return Ok(());
    };
    let file = &config.auth.jaas.file;
    gss::load().map_err(|why| format!("section {section} of {file} requires Kerberos: {why}"))
}

/// Opens each keytab, and lets the server authenticate to itself as it would to another member,
/// which contacts the KDC. Returns the errors.
pub(crate) fn credential_errors(config: &Config) -> Vec<String> {
    let auth = &config.auth;
    let quorum = &config.quorum_auth;

    let mut errors = Vec::new();
    let mut acceptor = None;
    let mut initiator = None;
    for (section, role, login) in kerberos_sections(config) {
        let is_unused = role == JaasRole::LogsIn && !quorum.logs_in;
        if is_unused || auth.section_problem(section, role).is_some() {
            continue;
        }

        let helper = BlockingHelper::start(&auth.kerberos, &login, role);
        match helper.and_then(|mut helper| helper.step(SELF_TEST_ID, &[]).map(|_| helper)) {
            Ok(helper) if role == JaasRole::LogsIn => initiator = Some(helper),
            Ok(helper) if section == quorum.server_section => acceptor = Some(helper),
            Ok(_) => {}
            Err(reason) => {
                errors.push(format!("section {section} of {}: {reason}", auth.jaas.file))
            }
        }
    }

    let own = config
        .my_spec()
        .map(|own| principal_hosts(config, &own.addresses));
    if let (Some(mut acceptor), Some(mut initiator), Some([host, ..])) =
        (acceptor, initiator, own.as_deref())
    {
        let members = config.servers.servers.values();
        let hosts: Vec<_> = members
            .flat_map(|member| principal_hosts(config, &member.addresses))
            .collect();
        let service = names::principal_for_host(&names::quorum_service(config), host);
        let identity = authenticate(&mut initiator, &mut acceptor, &service);
        if let Err(reason) = identity.and_then(|identity| names::check_member(&identity, &hosts)) {
            errors.push(format!(
                "Kerberos authentication between this server ({service}) and the other members \
                 would fail: {reason}"
            ));
        }
    }
    errors
}

/// Returns the host names that the principals of a member with these addresses contain.
fn principal_hosts(config: &Config, addresses: &[ServerAddress]) -> Vec<String> {
    let canonicalizes = config.auth.kerberos.canonicalizes_hosts;
    let hosts = addresses.iter().map(|address| {
        let canonical = canonicalizes.then(|| names::canonical_host_name(&address.host));
        canonical.flatten().unwrap_or_else(|| address.host.clone())
    });
    hosts.collect()
}

fn authenticate(
    initiator: &mut BlockingHelper,
    acceptor: &mut BlockingHelper,
    service: &str,
) -> Result<Identity, String> {
    let (mut token, mut sides) = (service.as_bytes().to_vec(), [initiator, acceptor]);
    loop {
        match sides[0].step(FIRST_EXCHANGE_ID, &token)? {
            HelperResponse::Token(next) | HelperResponse::FinalToken(next) => token = next,
            HelperResponse::Authenticated(identity) => return Ok(identity),
            HelperResponse::Failed(why) => return Err(why),
        }
        sides.swap(0, 1);
    }
}
