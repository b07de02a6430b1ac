//! Injects client faults, and applies the actions on sessions: disconnect, expire and pause.

use std::sync::Arc;
use std::time::Duration;

use tokio::task::JoinSet;
use tokio::time::Instant;
use zklab_base::error::{Exit, LabError};

use super::process::StoppedProcesses;
use super::record::HexSessionId;
use super::rules::RuleHit;
use super::spec::{ClientAction, ClientFault};
use super::{Relay, lock};

/// Time for which a client stays paused after its session has ended, so that another client can
/// take over first, in milliseconds.
const PAUSE_AFTER_SESSION_END_MS: u64 = 1000;

impl Relay {
    /// Injects a valid fault whose `owner` and `route` target have been resolved. `on_active` is
    /// called once the fault is certain to have a target, and before it can finish.
    ///
    /// # Errors
    /// Fails if an immediate fault hits no session, or cannot be applied to one.
    pub async fn inject(
        self: &Arc<Self>,
        id: &str,
        text: &str,
        fault: ClientFault,
        on_active: impl FnOnce(),
    ) -> Result<(), LabError> {
        if !fault.is_immediate() {
            on_active();
            self.arm_rule(id, text, fault);
            return Ok(());
        }

        let mut targets = self.select_sessions(&fault);
        if !fault.needs_relay() {
            targets = Vec::from_iter(fault.session);
        }

        // Stop all processes first, so that the fault applies to all of them or to none.
        let mut stopped = Vec::new();
        let is_pause = matches!(fault.action, ClientAction::Pause { .. });
        if is_pause {
            for session in &targets {
                let processes = self.sigstop_session_process(*session);
                stopped.push(processes.map_err(LabError::usage)?);
            }
        }

        let missed = || {
            LabError::new(Exit::Missed, format!("{text}: no such client"))
                .hint("`zklab sessions` lists the sessions")
        };
        if targets.is_empty() {
            return Err(missed());
        }

        on_active();
        let index = self.add_rule(id, text, fault);
        let effects: Vec<RuleHit> = targets
            .iter()
            .map(|session| self.fire(index, *session))
            .collect();

        let mut tasks = JoinSet::new();
        let mut stopped = stopped.into_iter();
        for (effect, session) in effects.into_iter().zip(targets) {
            match stopped.next() {
                Some(processes) => tasks.spawn(pause(effect, session, processes)),
                None => tasks.spawn(apply(effect, session)),
            };
        }
        tasks.join_all().await;

        let status = self.rule(id).ok_or_else(missed)?;
        if let Some(error) = status.error {
            if is_pause {
                // Resume the processes of the other sessions too.
                self.heal(id).await;
            }
            return Err(LabError::new(Exit::Missed, error));
        }
        if status.fired == 0 {
            return Err(missed());
        }
        Ok(())
    }

    fn arm_rule(self: &Arc<Self>, id: &str, text: &str, fault: ClientFault) {
        if fault.action == ClientAction::Rewind {
            for session in self.select_sessions(&fault) {
                self.close_connections(session, &(id.to_owned(), fault.action.name()));
            }
        }
        if let Some(ms) = fault.for_ms {
            let (relay, id) = (Arc::clone(self), id.to_owned());
            tokio::spawn(async move {
                tokio::time::sleep(Duration::from_millis(ms)).await;
                relay.heal(&id).await;
            });
        }
        self.add_rule(id, text, fault);
    }

    /// Returns the relayed sessions that the fault selects. `disconnect` needs a connection.
    fn select_sessions(&self, fault: &ClientFault) -> Vec<HexSessionId> {
        let (table, now) = (lock(&self.clients), self.timeline_now_us());
        let selected = table.sessions.iter().filter(|(id, session)| {
            let is_reachable = match fault.action {
                ClientAction::Disconnect => session.disconnected_us.is_none(),
                _ => session.overdue_us(now) == 0 || fault.session.is_some(),
            };
            is_reachable && fault.selects_client(&session.app, Some(**id))
        });
        selected.map(|(id, _)| *id).collect()
    }

    /// Returns true if the session has connected through the relay and has not ended.
    pub fn has_live_session(&self, id: HexSessionId) -> bool {
        self.session(id).is_some()
    }
}

/// Starts the action of a rule that a response has triggered.
pub(super) fn start_triggered_action(effect: RuleHit, id: HexSessionId) {
    // Without a delay, no further message may pass before the action starts.
    let is_instant = effect.fault.after_ms == 0;
    if is_instant {
        effect.relay.set_frozen(id, true);
    }
    tokio::spawn(async move {
        if is_instant {
            effect.relay.set_frozen(id, false);
        } else if !effect.sleep_unless_healed(effect.fault.after_ms).await {
            return effect.retract_hit(Some(id), None);
        }
        apply(effect, id).await;
    });
}

/// Applies the action to a session. Returns when it has taken effect; an outage or a pause
/// continues in the background.
async fn apply(effect: RuleHit, id: HexSessionId) {
    let relay = Arc::clone(&effect.relay);
    match (&effect.fault.action, relay.session(id)) {
        (ClientAction::Expire, _) => force_session_expiry(effect, id).await,
        (ClientAction::Pause { .. }, _) => match relay.sigstop_session_process(id) {
            Ok(processes) => pause(effect, id, processes).await,
            Err(error) => effect.retract_hit(Some(id), Some(error)),
        },
        (_, Some(session)) => {
            effect.record_session_hit(id, &session);
            relay.close_connections(id, &effect.fault_id_and_action());
            start_rejecting_reconnects(effect, Some(id));
        }
        (_, None) => effect.retract_hit(Some(id), None),
    }
}

/// Closes the session's new connections for the fault's outage, if it has one.
pub(super) fn start_rejecting_reconnects(effect: RuleHit, session: Option<HexSessionId>) {
    let Some(id) = session.filter(|_| effect.fault.outage_ms > 0) else {
        return;
    };
    let entry = (id, effect.fault_id_and_action());
    lock(&effect.relay.clients).rejected.push(entry.clone());
    tokio::spawn(async move {
        effect.sleep_unless_healed(effect.fault.outage_ms).await;
        let rejected = &mut lock(&effect.relay.clients).rejected;
        if let Some(index) = rejected.iter().position(|other| *other == entry) {
            rejected.swap_remove(index);
        }
    });
}

/// Ends a session. The client is frozen meanwhile, so that it cannot take the session back or see
/// the deletion of its own znodes.
async fn force_session_expiry(effect: RuleHit, id: HexSessionId) {
    let relay = Arc::clone(&effect.relay);
    let started = Instant::now();
    let session = relay.session(id);

    relay.set_frozen(id, true);
    let ended = relay.end_session(id).await;
    if ended.is_ok() {
        relay.forget(id);
    }
    // `Ok(false)` means that the session had already ended.
    if ended != Ok(true) {
        relay.set_frozen(id, false);
        return effect.retract_hit(Some(id), ended.err());
    }
    if let Some(session) = session {
        effect.record_session_hit(id, &session);
    }

    // The time that it took to end the session counts toward the outage.
    let elapsed_ms = u64::try_from(started.elapsed().as_millis()).unwrap_or(u64::MAX);
    let remaining_ms = effect.fault.outage_ms.saturating_sub(elapsed_ms);
    let release = async move {
        if remaining_ms > 0 {
            effect.sleep_unless_healed(remaining_ms).await;
        }
        relay.close_connections(id, &effect.fault_id_and_action());
        relay.set_frozen(id, false);
    };
    if remaining_ms == 0 {
        release.await;
    } else {
        tokio::spawn(release);
    }
}

/// Starts the pause of a session's stopped processes. If the session is to expire at once, returns
/// when it has expired, or resumes the processes if it cannot.
async fn pause(effect: RuleHit, id: HexSessionId, processes: StoppedProcesses) {
    let (&ClientAction::Pause { ms, expire }, Some(session)) =
        (&effect.fault.action, effect.relay.session(id))
    else {
        return effect.retract_hit(Some(id), None);
    };
    if expire && !end_paused_session(&effect, id).await {
        return;
    }
    effect.record_session_hit(id, &session);
    tokio::spawn(async move {
        let hold = |duration_ms| sleep_unless_pause_ends(&effect, &processes, duration_ms);
        // The servers expire sessions only once per tick, so the lab ends the session at its
        // timeout.
        let awaits_timeout = !expire && ms.is_none();
        if !awaits_timeout
            || hold(session.timeout_ms).await && end_paused_session(&effect, id).await
        {
            hold(ms.unwrap_or(PAUSE_AFTER_SESSION_END_MS)).await;
        }
        drop(processes);
    });
}

/// Sleeps for `ms` milliseconds. Returns false, early, if the pause is healed or released.
async fn sleep_unless_pause_ends(effect: &RuleHit, processes: &StoppedProcesses, ms: u64) -> bool {
    tokio::select! {
        has_elapsed = effect.sleep_unless_healed(ms) => has_elapsed,
        () = processes.wait_until_released() => false,
    }
}

/// Ends the session of a paused client. Returns false, and takes the hit back, if that fails.
async fn end_paused_session(effect: &RuleHit, id: HexSessionId) -> bool {
    let error = effect.relay.end_session(id).await.err();
    if error.is_some() {
        effect.retract_hit(Some(id), error);
        return false;
    }
    effect.relay.forget(id);
    true
}
