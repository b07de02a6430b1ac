//! Applies a new member list outside the peer: to the files, to the other servers' addresses, and
//! to this server's own ports.

use std::net::IpAddr;
use std::sync::Arc;

use super::{Core, CoreInput};
use crate::config::{Config, Membership, ServerAddress, ServerSpec};
use crate::quorum::{View, Views};
use crate::runtime::storage_thread::Job;
use crate::runtime::{dynamic_file, ports};

impl Core {
    pub(super) fn adopt(&mut self, Views { view, next }: Views) {
        let before = self.present.borrow().clone();
        let is_new = view.version() > before.servers.version;
        if is_new {
            self.go_by(view.members().clone().with_addresses_of(&before.servers));
        }
        let config = self.present.borrow().clone();
        let next = next.map(|next| next.members().clone().with_addresses_of(&config.servers));
        self.meet(next.as_ref());
        let store = move || {
            let committed = is_new.then_some(&config.servers);
            dynamic_file::store(&before, committed, next.as_ref())
        };
        self.storage.push(Job::First(Box::new(store)));
    }

    /// Gives the election port the addresses of the servers that join with `next`.
    fn meet(&self, next: Option<&Membership>) {
        let (Some(election), Some(next)) = (&self.election, next) else {
            return;
        };
        for (id, server) in &next.servers {
            if self.present.borrow().servers.server(*id).is_none() {
                election.set_addresses(*id, ports::places(server, |at| at.election_port));
            }
        }
    }

    /// Applies the stored list before the first election; it may be newer than the configuration.
    pub(super) fn recall(&mut self) {
        if self.config.view.version() > self.present.borrow().servers.version {
            self.go_by(self.config.view.members().clone());
        }
        self.meet(self.config.next_view.as_ref().map(View::members));
    }

    /// Switches to the addresses in `servers`, including this server's own if it is a member.
    fn go_by(&mut self, servers: Membership) {
        let before = Config::clone(&self.present.borrow());
        let config = before.clone().with_members(servers.clone());
        let config = Arc::new(config.unwrap_or(Config { servers, ..before }));
        self.present.send_replace(Arc::clone(&config));
        let Some(election) = &mut self.election else {
            return;
        };
        for (id, server) in &config.servers.servers {
            election.set_addresses(*id, ports::places(server, |at| at.election_port));
        }
        let Some(mine) = config.my_spec().cloned() else {
            tracing::warn!(
                "this server is not a member of the ensemble (member list version {:x}): it was \
                 removed or has not been added yet, and follows without a vote. Stop it, or add it \
                 with `reconfig -add`",
                config.servers.version
            );
            return;
        };
        let election_moves = needs_rebind(&config, &self.addresses, |at| at.election_port);
        let quorum_moves = needs_rebind(&config, &self.addresses, |at| at.quorum_port);
        if election_moves || quorum_moves {
            tracing::info!("rebinding this server's ports to {mine}");
            self.addresses.clone_from(&mine.addresses);
        }
        if election_moves {
            let places = ports::places(&mine, |at| at.election_port);
            election.move_to(ports::listening(&config, places.clone()), &places);
        }
        if quorum_moves {
            self.move_quorum_port(config, mine);
        }
    }

    /// Binds the quorum port of `my_spec`. Retries while the port is in use, until a later list
    /// assigns this server a different one.
    fn move_quorum_port(&self, config: Arc<Config>, mine: ServerSpec) {
        let core = self.sender.clone();
        let mut present = self.present.subscribe();
        tokio::spawn(async move {
            let is_withdrawn =
                |now: &Arc<Config>| needs_rebind(now, &mine.addresses, |at| at.quorum_port);
            tokio::select! {
                biased;
                Ok(_) = present.wait_for(is_withdrawn) => {
                    tracing::info!("cancelled the move of the quorum port to {mine}");
                }
                Ok(reserved) = ports::reserve_quorum_port(&config, &mine, 0) => {
                    // Fails only if the server is shutting down.
                    let _ = core.0.send(CoreInput::QuorumPort(reserved));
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
