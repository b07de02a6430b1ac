//! The service principals of servers. Counterparts: `SecurityUtils`, `SaslServerPrincipal`.

use zkd_config::Config;
use zkd_state::auth::sasl::kerberos::{Identity, split_principal};

use crate::resolver::Resolver;

/// Placeholder in the service principal for the host of the target server.
const HOST_PLACEHOLDER: &str = "_HOST";

/// Returns the principal of the members, which may contain `_HOST`.
pub(crate) fn quorum_service(config: &Config) -> String {
    let service = &config.quorum_auth.service_principal;
    with_realm(service, config.auth.kerberos.server_realm.as_deref())
}

/// Adds `realm` to a principal that has none.
pub(super) fn with_realm(principal: &str, realm: Option<&str>) -> String {
    match realm.filter(|_| !principal.contains('@')) {
        Some(realm) => format!("{principal}@{realm}"),
        None => principal.to_owned(),
    }
}

/// Returns the service principal with `_HOST` replaced by `host`.
pub(crate) fn principal_for_host(service: &str, host: &str) -> String {
    let (name, realm) = service.split_at(service.find('@').unwrap_or(service.len()));
    let name = name.strip_suffix(HOST_PLACEHOLDER);
    match name.filter(|name| name.ends_with('/')) {
        Some(name) => format!("{name}{}{realm}", host.to_lowercase()),
        None => service.to_owned(),
    }
}

/// Returns the name that the address of `host` resolves to, if that name resolves to the address
/// too. Counterpart: `InetAddress.getCanonicalHostName`.
pub(crate) async fn look_up_canonical_name(host: &str) -> Option<String> {
    let resolver = Resolver::default();
    let addresses = resolver.look_up(host).await.value?;
    // Java prefers IPv4.
    let address = addresses.into_iter().min_by_key(|it| it.is_ipv6())?;
    let (name, confirmed) = resolver.look_up_reverse(address.ip()).await?;
    confirmed.contains(&address).then_some(name)
}

/// Works like [`look_up_canonical_name`] for commands, and blocks on the name service.
pub(crate) fn canonical_host_name(host: &str) -> Option<String> {
    let look_up = || {
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_time()
            .build();
        runtime.ok()?.block_on(look_up_canonical_name(host))
    };
    // The caller's thread may already belong to a runtime.
    std::thread::scope(|scope| scope.spawn(look_up).join().ok()?)
}

/// Checks that `identity` is a member's principal and has no different authorization id.
pub(crate) fn check_member(identity: &Identity, hosts: &[String]) -> Result<(), String> {
    let Identity {
        principal, acts_as, ..
    } = identity;
    if !acts_as.is_empty() && acts_as != principal {
        return Err(format!(
            "the authorization id of {principal:?} differs from its principal"
        ));
    }
    let host = split_principal(principal).and_then(|(_, host, _)| host);
    if host.is_some_and(|host| hosts.iter().any(|it| it.eq_ignore_ascii_case(host))) {
        return Ok(());
    }
    Err(format!(
        "{principal:?} is not a server of this ensemble: expected a principal name/HOST@REALM \
         with one of the hosts {}",
        hosts.join(", ")
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn accepts_only_principals_of_members() {
        let hosts = ["zk1".to_owned(), "zk2".to_owned()];
        for (principal, acts_as, is_accepted) in [
            ("learner/zk1@R", "learner/zk1@R", true),
            ("learner/ZK2@R", "", true),
            ("learner/zk3@R", "", false),
            ("learner@R", "", false),
            ("zk1@R", "", false),
            ("learner/zk1/zk1@R", "", false),
            ("learner/zk1@R", "learner/zk2@R", false),
        ] {
            let identity = Identity {
                principal: principal.to_owned(),
                local_name: None,
                acts_as: acts_as.to_owned(),
            };
            assert_eq!(
                check_member(&identity, &hosts).is_ok(),
                is_accepted,
                "{principal}"
            );
        }
    }

    #[test]
    fn each_server_has_its_own_principal() {
        for (service, principal) in [
            ("zkquorum/_HOST", "zkquorum/zk1"),
            ("zkquorum/_HOST@R", "zkquorum/zk1@R"),
            ("zkquorum/localhost", "zkquorum/localhost"),
            ("zkquorum_HOST", "zkquorum_HOST"),
        ] {
            assert_eq!(principal_for_host(service, "ZK1"), principal);
        }
    }
}
