//! Moves the applications' clients to the leader, so that a fault of the leader reaches them.
//!
//! A client stays on its server until that server fails, and zkd keeps its clients during an
//! election. Without a move, all clients therefore end up on a server that never leads.

use std::collections::BTreeMap;
use std::time::Duration;

use tokio::time::{sleep, timeout};

use super::application_faults::call_step;
use super::executor::Executor;
use super::lab::Lab;
use crate::ensemble::select;
use crate::event::FaultKind;
use crate::fault::client::{ClientRequest, SessionsReport};
use crate::fault::registry::StepOptions;
use crate::id::NodeId;
use crate::relay::{HexSessionId, SessionStatus, WORKLOAD_APP_NAME};
use crate::scenario::plan::PlannedStep;
use crate::supervisor::protocol::{Fault, NetworkRequest, Request};

/// Maximum time to wait for the clients to reconnect. The Java client takes up to 2 s.
const RECONNECT_TIMEOUT: Duration = Duration::from_secs(5);
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Returns true if the step is a fault of the leader.
pub(super) fn is_aimed_at_leader(step: &PlannedStep) -> bool {
    let Ok(Some(parsed)) = step.parse_action(u8::MAX) else {
        return false;
    };
    let selectors = match parsed.request {
        Fault::Kill { nodes, .. }
        | Fault::Stop { nodes, .. }
        | Fault::Restart { nodes, .. }
        | Fault::Pause { nodes, .. }
        | Fault::Network(NetworkRequest::LinkSet { links: nodes, .. }) => nodes,
        Fault::Network(NetworkRequest::Partition(partition)) => partition.words,
        Fault::Withhold(rule) => [rule.message.from, rule.message.to].concat(),
        Fault::Disk(disk) => disk.nodes,
        Fault::Clock(clock) => clock.nodes,
        Fault::Rm { node } => vec![node],
        Fault::Start { .. }
        | Fault::Resume { .. }
        | Fault::Add(_)
        | Fault::Client(_)
        | Fault::Network(_) => return false,
    };
    // A selector of a single link, such as `leader:n1`, leaves the leader's clients alone.
    let mut targets = selectors.iter().flat_map(|list| list.split(','));
    targets.any(|target| target == "leader")
}

/// Returns the sessions that applications have opened through the relay, if the servers list them.
pub(super) async fn application_sessions(lab: &Lab) -> Option<Vec<SessionStatus>> {
    let request = Request::Fault(Fault::Client(ClientRequest::Sessions));
    let mut sessions = lab.call::<SessionsReport>(request).await.ok()?.sessions;
    sessions.retain(|one| one.app.as_ref().is_some_and(|app| app != WORKLOAD_APP_NAME));
    Some(sessions)
}

/// Moves one session of each application that has none on the leader. Does nothing while a fault of
/// the servers is active, because the delay would change how the faults overlap.
pub(super) async fn move_clients_to_leader(executor: &Executor) {
    let lab = &executor.lab;
    let Some(leader) = undisturbed_leader(lab).await else {
        return;
    };
    let sessions = application_sessions(lab).await.unwrap_or_default();
    let turn = executor.records().schedule.len();
    let mut moving = sessions_to_move(&sessions, leader, turn);
    // A `route` would be faster, but the client would not know its server, and could try the same
    // one again after the fault.
    for _ in 0..2 * lab.nodes.len() {
        if moving.is_empty() {
            return;
        }
        moving = tokio::select! {
            left = timeout(RECONNECT_TIMEOUT, reconnect(lab, &moving, leader)) => left.unwrap_or_default(),
            () = executor.stopped() => return,
        };
    }
}

/// Disconnects sessions, waits for them, and returns those that have not chosen the leader.
async fn reconnect(lab: &Lab, ids: &[HexSessionId], leader: NodeId) -> Vec<HexSessionId> {
    for id in ids {
        // Ignore the error: the session may have ended.
        let _ = call_step(
            lab,
            &format!("disconnect session {id}"),
            &StepOptions::default(),
        )
        .await;
    }
    loop {
        sleep(POLL_INTERVAL).await;
        let mut sessions = application_sessions(lab).await.unwrap_or_default();
        sessions.retain(|one| ids.contains(&one.id) && one.server != Some(leader));
        if sessions.iter().all(|one| one.server.is_some()) {
            return sessions.iter().map(|one| one.id).collect();
        }
    }
}

async fn undisturbed_leader(lab: &Lab) -> Option<NodeId> {
    let status = lab.status().await.ok()?;
    let is_calm = (status.faults.iter()).all(|fault| fault.what == FaultKind::Client);
    let mut leaders = select::nodes(&status, &["leader".to_owned()]).ok()?;
    leaders.pop().filter(|_| is_calm)
}

/// Chooses among an application's sessions by `turn`, so that repeated faults reach all of them.
fn sessions_to_move(sessions: &[SessionStatus], leader: NodeId, turn: usize) -> Vec<HexSessionId> {
    let mut by_app: BTreeMap<_, Vec<&SessionStatus>> = BTreeMap::new();
    for session in sessions.iter().filter(|one| one.server.is_some()) {
        by_app.entry(&session.app).or_default().push(session);
    }
    by_app.retain(|_, own| own.iter().all(|one| one.server != Some(leader)));
    Vec::from_iter(by_app.values().map(|own| own[turn % own.len()].id))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_faults_whose_target_is_the_leader_are_aimed_at_it() {
        for (action, is_aimed) in [
            ("kill leader", true),
            ("pause n1,leader for 1s", true),
            ("isolate leader", true),
            ("throttle leader 64kbit", true),
            ("disk leader full", true),
            ("kill not-leader", false),
            ("link leader:n1 delay 5ms", false),
            ("resume leader", false),
            ("exec echo leader", false),
        ] {
            let step = PlannedStep {
                id: String::new(),
                do_: action.to_owned(),
                options: StepOptions::default(),
                at_us: None,
                after: None,
                when: None,
                optional: false,
            };
            assert_eq!(is_aimed_at_leader(&step), is_aimed, "{action}");
        }
    }
}
