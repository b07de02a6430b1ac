//! Completes one round of the faults for a service whose workload has ended.
//!
//! A short workload would otherwise decide which faults a service meets before its verification.

use std::collections::BTreeSet;
use std::time::Duration;

use tokio::time::Instant;
use zklab_net::relay::OTHER_CLIENTS_APP_NAME;

use super::{ApplicationFault, FaultInjector, POLL_INTERVAL, RECOVERY_TIMEOUT};
use crate::artifacts::unreached::UnreachedFaults;

/// Time for which a service has been connected before the next fault and before its verification,
/// so that it can restore its ephemeral znodes and watches.
const SETTLING_TIME: Duration = Duration::from_secs(2);

impl FaultInjector {
    /// Injects each fault that has not reached the service yet, and waits for the service after
    /// each.
    pub(super) async fn complete_round(&mut self) {
        self.is_first_expiry_due = false;
        let (mut absent, mut attempted) = (BTreeSet::new(), Vec::new());
        while self.await_service(&mut absent).await {
            // The rules that lose responses are armed, and only the service can trigger them.
            let next = self.unreached().into_iter().find(|pair @ (app, fault)| {
                *fault != ApplicationFault::DropResponse
                    && !absent.contains(app)
                    && !attempted.contains(pair)
            });
            let Some((app, fault)) = next else { return };
            if fault == ApplicationFault::Expire {
                let mut ranked = self.sessions_by_state().into_iter();
                let own = ranked.find(|id| self.sessions[id].is_connection_of(&app));
                if let Some(id) = own {
                    self.start_expiry(id).await;
                }
            } else {
                self.inject_now(fault).await;
            }
            attempted.push((app, fault));
        }
    }

    /// Returns the chosen faults that have not reached each application of the service.
    pub(super) fn unreached_faults(&self) -> UnreachedFaults {
        let mut result = UnreachedFaults::default();
        for (app, fault) in self.unreached() {
            result.add(app, fault.name());
        }
        result
    }

    fn unreached(&self) -> Vec<(String, ApplicationFault)> {
        let mut pairs = Vec::new();
        for app in self.service_names() {
            pairs.extend((self.rotation.faults.iter()).map(|fault| (app.clone(), *fault)));
        }
        pairs.retain(|pair| !self.reached.contains(pair));
        pairs
    }

    /// Returns the lab's applications that have had a session. Without any, the service is among
    /// the clients outside the lab.
    fn service_names(&self) -> Vec<String> {
        let mut names = Vec::from_iter(self.connected_apps.iter().cloned());
        names.retain(|app| app != OTHER_CLIENTS_APP_NAME);
        if names.is_empty() {
            names.push(OTHER_CLIENTS_APP_NAME.to_owned());
        }
        names
    }

    /// Finishes the pending expiries, and waits until the service has settled. Adds the
    /// applications that do not connect in time to `absent`. Returns false if the executor is
    /// stopped.
    async fn await_service(&mut self, absent: &mut BTreeSet<String>) -> bool {
        let (mut healed_at, mut connected_at) = (Instant::now(), Instant::now());
        while connected_at.elapsed() < SETTLING_TIME {
            if !self.follow_trace_for(POLL_INTERVAL, false).await {
                return false;
            }
            let mut missing = self.service_names();
            missing.retain(|app| {
                !absent.contains(app)
                    && !self.sessions.values().any(|one| one.is_connection_of(app))
            });
            if !self.pending_expiries.is_empty() {
                (healed_at, connected_at) = (Instant::now(), Instant::now());
            } else if healed_at.elapsed() >= RECOVERY_TIMEOUT {
                absent.extend(missing);
            } else if !missing.is_empty() {
                connected_at = Instant::now();
            }
        }
        true
    }
}
