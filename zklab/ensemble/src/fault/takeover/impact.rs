//! Determines from a lab's events how each fault affects the owner of a znode.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};
use zklab_account::fault_periods::{FaultChange, FaultPeriods};
use zklab_base::event::{FaultDetails, FaultKind, LabEvent, LabEventKind, Role};
use zklab_net::relay::{ClientAction, ClientFault};

use super::{Hit, OwnerTerm};
use crate::fault::step::parse_client_fault;
use crate::observe::ownership::is_selected;

/// Effect of a fault on the owner of a znode.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum FaultImpact {
    /// The owner is killed, stopped, paused, expired, or kept away from the quorum.
    Disabling,
    /// The fault affects the owner's links or connection, and the owner may keep working.
    Partial,
    /// The fault has another target, such as a server.
    Indirect,
}

/// One fault, with the servers that the lab had at its injection.
pub(super) struct InjectedFault<'a> {
    pub(super) details: &'a FaultDetails,
    pub(super) start_us: u64,
    /// `u64::MAX` while the fault is active.
    pub(super) end_us: u64,
    /// The rule of a client fault that acts when it is injected, and not at a later request.
    immediate_rule: Option<ClientFault>,
    /// The names of the lab's servers at the injection.
    servers: BTreeSet<String>,
    /// The servers that are not observers.
    voters: Vec<String>,
}

/// The faults of a lab in the order of their injection.
pub(super) struct FaultHistory<'a>(Vec<InjectedFault<'a>>);

impl<'a> FaultHistory<'a> {
    pub(super) fn of(events: &'a [LabEvent]) -> Self {
        let mut periods = FaultPeriods::default();
        let mut faults = Vec::new();
        let mut servers = BTreeSet::new();
        let mut observers = BTreeSet::new();

        for event in events {
            let change = periods.observe(event.t_us, &event.kind);
            match &event.kind {
                LabEventKind::NodeSpawned { .. } => servers.extend(event.node),
                LabEventKind::NodeServing {
                    role: Role::Observer,
                    ..
                } => observers.extend(event.node),
                LabEventKind::NodeRemoved { .. } => servers.retain(|id| Some(*id) != event.node),
                LabEventKind::FaultOn(details)
                    if matches!(change, Some((FaultChange::Injected, _))) =>
                {
                    let rule = (details.what == FaultKind::Client)
                        .then(|| parse_client_fault(&details.fault));
                    faults.push(InjectedFault {
                        details,
                        start_us: event.t_us,
                        end_us: u64::MAX,
                        immediate_rule: rule.flatten().filter(ClientFault::is_immediate),
                        voters: servers
                            .difference(&observers)
                            .map(ToString::to_string)
                            .collect(),
                        servers: servers.iter().map(ToString::to_string).collect(),
                    });
                }
                _ => {}
            }
        }

        for (fault, period) in faults.iter_mut().zip(periods.all()) {
            fault.end_us = period.to_us.unwrap_or(u64::MAX);
        }
        Self(faults)
    }

    /// Returns the faults that overlap a term, each with its impact on the owner.
    pub(super) fn impacts_on(&self, term: &OwnerTerm<'_>) -> impl Iterator<Item = Hit<'_>> {
        (self.0.iter())
            .filter(|fault| fault.start_us < term.end_us && fault.end_us >= term.start_us)
            .map(|fault| (fault, fault.impact_on(term)))
    }

    /// Returns the first time of a term at which no fault disabled its owner. A lock passes to the
    /// next session even if the application of that session is paused.
    pub(super) fn first_enabled_us(&self, term: &OwnerTerm<'_>) -> Option<u64> {
        let mut t_us = term.start_us;
        for (fault, impact) in self.impacts_on(term) {
            if impact == FaultImpact::Disabling && fault.start_us < t_us {
                t_us = t_us.max(fault.end_us);
            }
        }
        (t_us < term.end_us).then_some(t_us)
    }
}

impl InjectedFault<'_> {
    /// Returns true if the fault ends a session, which a heal does not undo.
    pub(super) fn is_expiry(&self) -> bool {
        (self.immediate_rule.as_ref()).is_some_and(|rule| rule.action == ClientAction::Expire)
    }

    fn impact_on(&self, term: &OwnerTerm<'_>) -> FaultImpact {
        let FaultDetails {
            what, fault, nodes, ..
        } = self.details;
        match (&self.immediate_rule, &term.owner.app) {
            (Some(rule), _) if self.is_target_of(rule, term) => match rule.action {
                ClientAction::Expire | ClientAction::Pause { .. } => FaultImpact::Disabling,
                ClientAction::Disconnect if rule.outage_ms > 0 => FaultImpact::Disabling,
                _ => FaultImpact::Partial,
            },
            (_, Some(app)) if what.is_of_network() => self.impact_of_links(app),
            (_, Some(app))
                if what.is_of_process()
                    && nodes.is_empty()
                    && fault.split(' ').any(|word| word == app) =>
            {
                FaultImpact::Disabling
            }
            _ => FaultImpact::Indirect,
        }
    }

    fn is_target_of(&self, rule: &ClientFault, term: &OwnerTerm<'_>) -> bool {
        let owner = term.owner;
        let was_owner = |pattern: &String| {
            self.start_us >= term.start_us && is_selected(pattern, term.path, owner)
        };
        (rule.app.is_none() || rule.app == owner.app || owner.app.is_none())
            && rule
                .session
                .is_none_or(|id| id.to_string() == owner.session)
            && rule.owner.as_ref().is_none_or(was_owner)
    }

    fn impact_of_links(&self, app: &str) -> FaultImpact {
        let links = || {
            self.details
                .links
                .iter()
                .filter_map(|link| link.split_once('>'))
        };
        if !links().any(|(from, to)| from == app || to == app) {
            return FaultImpact::Indirect;
        }

        let is_cut = |one: &str, other: &str| {
            links().any(|link| link == (one, other) || link == (other, one))
        };
        let can_serve = |server: &String| {
            let reached = self.voters.iter().filter(|voter| !is_cut(server, voter));
            !is_cut(app, server) && 2 * reached.count() > self.voters.len()
        };
        let is_between_servers =
            |(from, to)| self.servers.contains(from) && self.servers.contains(to);

        if self.details.what == FaultKind::Partition && !self.servers.iter().any(can_serve) {
            FaultImpact::Disabling
        } else if links().any(is_between_servers) {
            FaultImpact::Indirect
        } else {
            FaultImpact::Partial
        }
    }
}
