//! Derives endpoints from the member list, and binds the ports on which learners are accepted.

use std::net::IpAddr;
use std::sync::Arc;

use zkd_config::{Config, ServerAddress, ServerSpec};

use super::{BindError, HostPort, ReservedPort, with_wildcard_hosts};
use crate::os::ip_family;

/// Listen backlog of the quorum port and of `observerMasterPort`.
const BACKLOG: i32 = 1024;

/// Returns the hosts of `server`, each with the port that `port` selects.
pub(crate) fn of_server(
    server: &ServerSpec,
    port: impl Fn(&ServerAddress) -> u16,
) -> Vec<HostPort> {
    server
        .addresses
        .iter()
        .map(|at| (at.host.clone(), port(at)))
        .collect()
}

/// Returns the endpoints to bind so that other servers can reach this one at `advertised`.
pub(crate) fn to_bind(config: &Config, advertised: Vec<HostPort>) -> Vec<HostPort> {
    if config.quorum_listen_on_all_ips {
        with_wildcard_hosts(&advertised)
    } else {
        advertised
    }
}

/// Binds the quorum port without listening, with up to `attempts` attempts (0 means unlimited).
pub(crate) async fn reserve_quorum_port(
    config: &Config,
    my_spec: &ServerSpec,
    attempts: u32,
) -> Result<ReservedPort, BindError> {
    let endpoints = to_bind(config, of_server(my_spec, |at| at.quorum_port));
    if shares_quorum_port(config, my_spec) {
        ReservedPort::new_shared_unreserved("quorum", &endpoints, BACKLOG).await
    } else {
        ReservedPort::bind("quorum", &endpoints, BACKLOG, attempts).await
    }
}

/// Prepares `observerMasterPort`, if it is set, on which this server accepts observers as a
/// follower.
pub(crate) async fn reserve_master_port(
    config: &Config,
) -> Result<Option<Arc<ReservedPort>>, BindError> {
    let port = config.modes.observer_master_port;
    let Some(my_spec) = config.my_spec().filter(|_| port != 0) else {
        return Ok(None);
    };
    let endpoints = to_bind(config, of_server(my_spec, |_| port));
    Ok(Some(Arc::new(
        ReservedPort::new_shared_unreserved("observer master", &endpoints, BACKLOG).await?,
    )))
}

/// Returns a warning if this server's line in the member list does not fit this host. Blocks while
/// it resolves names.
pub(crate) fn own_address_warning(config: &Config) -> Option<String> {
    let interfaces = nix::ifaddrs::getifaddrs().ok()?;
    let local = interfaces.filter_map(|interface| {
        let address = interface.address?;
        let v4 = address.as_sockaddr_in().map(|v4| IpAddr::from(v4.ip()));
        v4.or(address.as_sockaddr_in6().map(|v6| v6.ip().into()))
    });
    check_own_address(config, &local.collect::<Vec<_>>())
}

fn check_own_address(config: &Config, local: &[IpAddr]) -> Option<String> {
    let resolve = |server: &ServerSpec| -> Vec<IpAddr> {
        let endpoints = of_server(server, |at| at.election_port);
        let found = endpoints
            .iter()
            .flat_map(|(host, port)| ip_family::look_up(host, *port));
        found.flatten().map(|address| address.ip()).collect()
    };
    let is_local = |ip: &IpAddr| ip.is_loopback() || ip.is_unspecified() || local.contains(ip);

    let own = config.my_spec()?;
    let id = own.id;
    let host = &own.addresses.first()?.host;
    let own_ips = resolve(own);
    let ip = own_ips.first()?;
    let mut others = config
        .servers
        .servers
        .values()
        .filter(|other| other.id != id);

    if !own_ips.iter().any(is_local) {
        let other = others.find(|other| resolve(other).iter().any(is_local))?.id;
        return Some(format!(
            "myid is {id}, but the address of server.{id} ({ip}) is not on this host, and that of \
             server.{other} is; check the myid file"
        ));
    }

    let is_hidden = own_ips.iter().all(IpAddr::is_loopback)
        && !config.quorum_listen_on_all_ips
        && others.any(|other| !resolve(other).iter().all(is_local));
    is_hidden.then(|| {
        format!(
            "server.{id}: {host} resolves to the loopback address {ip}, so servers on other hosts \
             cannot connect to this one; correct /etc/hosts or set quorumListenOnAllIPs=true"
        )
    })
}

/// Returns true if another server has the same quorum address. Servers on one host can share it,
/// because only the leader listens.
fn shares_quorum_port(config: &Config, my_spec: &ServerSpec) -> bool {
    let others = config.servers.servers.values();
    let others = others.filter(|other| other.id != my_spec.id);
    let mut theirs = others.flat_map(|other| &other.addresses);
    theirs.any(|theirs| {
        let mut mine = my_spec.addresses.iter();
        mine.any(|mine| mine.host == theirs.host && mine.quorum_port == theirs.quorum_port)
    })
}

#[cfg(test)]
mod tests {
    use zkd_proto::ids::ServerId;
    use zkd_state::quorum::View;

    use super::*;

    /// Checks server 1 of a list with these two hosts, on a host with the address 192.0.2.1.
    fn check(own: &str, other: &str, quorum_listen_on_all_ips: bool) -> Option<String> {
        let list = format!("server.1={own}:2888:3888\nserver.2={other}:2889:3889");
        let config = Config {
            servers: View::parse(&list).unwrap().members().clone(),
            my_id: Some(ServerId(1)),
            quorum_listen_on_all_ips,
            ..Config::default()
        };
        check_own_address(&config, &[[192, 0, 2, 1].into()])
    }

    #[test]
    fn a_loopback_address_is_reported_if_other_hosts_need_it() {
        let warning = check("127.0.1.1", "192.0.2.2", false).unwrap();
        assert!(warning.contains("loopback address 127.0.1.1"), "{warning}");
        assert_eq!(check("127.0.1.1", "192.0.2.2", true), None);
        assert_eq!(check("127.0.0.1", "127.0.0.2", false), None);
        assert_eq!(check("0.0.0.0", "192.0.2.2", false), None);
    }

    #[test]
    fn myid_is_reported_if_another_line_has_this_host() {
        let warning = check("192.0.2.2", "192.0.2.1", false).unwrap();
        assert!(warning.contains("that of server.2 is"), "{warning}");
        assert_eq!(check("192.0.2.1", "192.0.2.1", false), None);
        // Behind a NAT, no line has an address of this host.
        assert_eq!(check("192.0.2.2", "192.0.2.3", true), None);
    }
}
