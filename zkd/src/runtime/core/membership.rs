//! What a changed ensemble means outside the peer: files, other servers' addresses, and this server's own ports.

use std::net::IpAddr;
use std::sync::Arc;

use super::{Core, CoreInput};
use crate::config::{Config, Membership, ServerAddress};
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

    /// Tells the election port where those are who join with `next`.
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

    /// Before the first election: what was kept of the ensemble may be newer than the configuration.
    pub(super) fn recall(&mut self) {
        if self.config.view.version() > self.present.borrow().servers.version {
            self.go_by(self.config.view.members().clone());
        }
        self.meet(self.config.next_view.as_ref().map(View::members));
    }

    /// From now on servers are where this list says, this one too if it is in it.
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
            return;
        };
        let moves = |port: fn(&ServerAddress) -> u16| {
            !mine.addresses.iter().all(|new| {
                self.addresses.iter().any(|old| {
                    let is_everywhere = config.quorum_listen_on_all_ips
                        || old.host.parse().is_ok_and(|ip: IpAddr| ip.is_unspecified());
                    port(old) == port(new) && (is_everywhere || old.host == new.host)
                })
            })
        };
        let moved = (moves(|at| at.election_port), moves(|at| at.quorum_port));
        if moved != (false, false) {
            tracing::info!("this server moves to {mine}");
            self.addresses.clone_from(&mine.addresses);
        }
        if moved.0 {
            let places = ports::places(&mine, |at| at.election_port);
            election.move_to(ports::listening(&config, places.clone()), &places);
        }
        if moved.1 {
            let core = self.sender.clone();
            tokio::spawn(async move {
                if let Ok(reserved) = ports::reserve_quorum_port(&config, &mine, 0).await {
                    let _ = core.0.send(CoreInput::QuorumPort(reserved));
                }
            });
        }
    }
}
