//! Applies a new member list outside the peer: to the files, to the other servers' addresses, and
//! to this server's own ports.

use std::net::IpAddr;
use std::sync::Arc;

use zkd_config::{Config, Membership, ServerAddress, ServerSpec};
use zkd_proto::log;
use zkd_replication::zab::ZabPhase;
use zkd_state::quorum::{CommittedAndNextViews, QuorumVerifier, View};

use super::RuntimeDriver;
use crate::driver::dynamic_config;
use crate::inbox::{MemberRequest, MemberStatus};
use crate::net::endpoints;
use crate::os::clock;
use crate::storage::Job;

impl RuntimeDriver {
    pub(super) fn on_member_request(&mut self, request: MemberRequest) {
        match request {
            MemberRequest::Status(reply) => {
                let is_serving = self.peer.zab_phase() == ZabPhase::Broadcast;
                let leader = self.peer.zab_leader().filter(|_| is_serving);
                let followers = leader.map(|leader| {
                    let ids = leader.learners().into_iter().map(|learner| learner.sid);
                    ids.filter(|&id| leader.has_synced_quorum(&QuorumVerifier::majority([id])))
                        .collect()
                });
                let _ = reply.send(MemberStatus {
                    view: self.peer.view().clone(),
                    is_serving,
                    followers,
                });
            }
            MemberRequest::Propose(request, reply) => {
                let _ = reply.send(self.peer.propose_reconfig(clock::now(), &request));
            }
        }
    }

    pub(super) fn apply_views(
        &mut self,
        CommittedAndNextViews { view, next }: CommittedAndNextViews,
    ) {
        let before = self.current_config.borrow().clone();
        let is_new = view.version() > before.servers.version;
        if is_new {
            self.switch_members(
                view.members()
                    .clone()
                    .fill_wildcard_addresses_from(&before.servers),
            );
        }

        let config = self.current_config.borrow().clone();
        let next = next.map(|next| {
            next.members()
                .clone()
                .fill_wildcard_addresses_from(&config.servers)
        });
        self.add_joining_servers(next.as_ref());

        let store = move || {
            let committed = is_new.then_some(&config.servers);
            dynamic_config::store(&before, committed, next.as_ref())
        };
        self.storage.push(Job::DurableSideWrite(Box::new(store)));
    }

    /// Gives the election port the addresses of the servers that join with `next`.
    fn add_joining_servers(&self, next: Option<&Membership>) {
        let (Some(election), Some(next)) = (&self.election, next) else {
            return;
        };
        for (id, server) in &next.servers {
            if self.current_config.borrow().servers.server(*id).is_none() {
                election.set_addresses(*id, endpoints::of_server(server, |at| at.election_port));
            }
        }
    }

    /// Applies the stored list before the first election; it may be newer than the configuration.
    pub(super) fn apply_stored_views(&mut self) {
        if self.config.view.version() > self.current_config.borrow().servers.version {
            self.switch_members(self.config.view.members().clone());
        }
        self.add_joining_servers(self.config.next_view.as_ref().map(View::members));
    }

    /// Switches to the addresses in `servers`, including this server's own if it is a member.
    fn switch_members(&mut self, servers: Membership) {
        let before = Config::clone(&self.current_config.borrow());
        let config = before.clone().with_members(servers.clone());
        let config = Arc::new(config.unwrap_or(Config { servers, ..before }));
        self.current_config.send_replace(Arc::clone(&config));

        let Some(election) = &mut self.election else {
            return;
        };
        for (id, server) in &config.servers.servers {
            election.set_addresses(*id, endpoints::of_server(server, |at| at.election_port));
        }

        let Some(my_spec) = config.my_spec().cloned() else {
            log::warn!(
                "this server is not a member of the ensemble (member list version {:x}): it was \
                 removed or has not been added yet, and follows without a vote. Stop it, or add it \
                 with `reconfig -add`",
                config.servers.version
            );
            return;
        };

        let election_moves = needs_rebind(&config, &self.own_peer_addresses, |at| at.election_port);
        let quorum_moves = needs_rebind(&config, &self.own_peer_addresses, |at| at.quorum_port);
        if election_moves || quorum_moves {
            log::info!("rebinding this server's ports to {my_spec}");
            self.own_peer_addresses.clone_from(&my_spec.addresses);
        }
        if election_moves {
            let advertised = endpoints::of_server(&my_spec, |at| at.election_port);
            election
                .rebind_and_advertise(endpoints::to_bind(&config, advertised.clone()), &advertised);
        }
        if quorum_moves {
            self.move_quorum_port(config, my_spec);
        }
    }

    /// Binds the quorum port of `my_spec`. Retries while the port is in use, until a later list
    /// assigns this server a different one.
    fn move_quorum_port(&self, config: Arc<Config>, my_spec: ServerSpec) {
        let driver = self.sender.clone();
        let mut current = self.current_config.subscribe();
        tokio::spawn(async move {
            let is_withdrawn =
                |now: &Arc<Config>| needs_rebind(now, &my_spec.addresses, |at| at.quorum_port);
            tokio::select! {
                biased;
                Ok(_) = current.wait_for(is_withdrawn) => {
                    log::info!("cancelled the move of the quorum port to {my_spec}");
                }
                Ok(reserved) = endpoints::reserve_quorum_port(&config, &my_spec, 0) => {
                    driver.send_bound_quorum_port(reserved);
                }
                else => {}
            }
        });
    }
}

/// Returns true if `config` gives this server an address for `port` that `bound` does not cover.
fn needs_rebind(config: &Config, bound: &[ServerAddress], port: fn(&ServerAddress) -> u16) -> bool {
    let mut wanted = config
        .my_spec()
        .into_iter()
        .flat_map(|mine| &mine.addresses);
    !wanted.all(|new| {
        bound.iter().any(|old| {
            let is_wildcard = config.quorum_listen_on_all_ips
                || old.host.parse().is_ok_and(|ip: IpAddr| ip.is_unspecified());
            port(old) == port(new) && (is_wildcard || old.host == new.host)
        })
    })
}
