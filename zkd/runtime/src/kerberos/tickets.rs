//! The service tickets of a helper process that logs in with a keytab, and their renewal.
//!
//! Invariants: a connection waits for the KDC only if there is no valid ticket for its target. A
//! ticket stays in use until its replacement has arrived, so a failed renewal loses nothing.
//!
//! Each ticket has credentials of its own, because the library locks credentials while it waits
//! for the KDC. Times are those of the wall clock, as in the tickets.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use parking_lot::Mutex;
use zkd_state::auth::sasl::kerberos::split_principal;

use super::gss::{Credentials, SecurityContext};

/// Interval between checks for tickets that are due for renewal.
const CHECK_INTERVAL: Duration = Duration::from_millis(500);
/// Maximum number of checks between failed attempts to get a ticket. The number starts at 0 and
/// grows with each failure.
const RETRY_CHECKS_MAX: u32 = 20;

/// Credentials with which to authenticate to one target.
pub(super) struct Ticket {
    pub(super) credentials: Credentials,
    pub(super) own_principal: String,
    /// The target's principal, with its realm.
    pub(super) target: String,
}

impl Ticket {
    /// Binds `credentials` to `target`. A target without a realm is in the realm of `credentials`.
    pub(super) fn new(credentials: Credentials, target: &str) -> Result<Self, String> {
        let own_principal = credentials.principal()?;
        let target = match split_principal(&own_principal) {
            Some((_, _, realm)) if !target.contains('@') => format!("{target}@{realm}"),
            _ => target.to_owned(),
        };
        Ok(Self {
            credentials,
            own_principal,
            target,
        })
    }
}

/// The tickets for all targets that were requested so far.
#[derive(Default)]
pub(super) struct TicketStore(Mutex<BTreeMap<String, TicketState>>);

#[derive(Default)]
struct TicketState {
    /// The newest ticket and the time at which it expires.
    current: Option<(Arc<Ticket>, SystemTime)>,
    /// `None` if the ticket is to be replaced at once.
    renew_at: Option<SystemTime>,
    checks_to_skip: u32,
    consecutive_failures: u32,
    /// The last renewal error that was reported.
    reported_error: Option<String>,
}

/// Function that gets a new ticket-granting ticket.
pub(super) type LogIn<'a> = &'a dyn Fn() -> Result<Credentials, String>;

impl TicketStore {
    /// Returns a valid ticket for `target`, and keeps one available from now on.
    pub(super) fn get(&self, target: &str, log_in: LogIn<'_>) -> Result<Arc<Ticket>, String> {
        let current = self.0.lock().get(target).and_then(|it| it.current.clone());
        match current {
            Some((ticket, expiry)) if SystemTime::now() < expiry => Ok(ticket),
            _ => self.fetch(target, log_in),
        }
    }

    /// Has `ticket` replaced, because the target has rejected it. The target's key may be new.
    pub(super) fn replace_rejected(&self, ticket: &Arc<Ticket>) {
        for state in self.0.lock().values_mut() {
            if (state.current.as_ref()).is_some_and(|(own, _)| Arc::ptr_eq(own, ticket)) {
                state.renew_at = None;
                state.checks_to_skip = state.checks_to_skip.min(2);
            }
        }
    }

    /// Renews each ticket after 50 % of its lifetime. Passes each new kind of failure to `report`.
    pub(super) fn renew_forever(&self, log_in: LogIn<'_>, report: impl Fn(String)) -> ! {
        loop {
            std::thread::sleep(CHECK_INTERVAL);
            for target in self.due_targets() {
                let error = self.fetch(&target, log_in).err();
                let mut tickets = self.0.lock();
                let state = tickets.entry(target.clone()).or_default();
                let is_new = std::mem::replace(&mut state.reported_error, error.clone()) != error;
                let expiry = state.current.as_ref().map(|(_, expiry)| *expiry);
                drop(tickets);
                let Some(error) = error.filter(|_| is_new) else {
                    continue;
                };
                let left = expiry.and_then(|it| it.duration_since(SystemTime::now()).ok());
                let state = left.map_or_else(
                    || "there is no valid one".to_owned(),
                    |left| format!("the current one is valid for {} s", left.as_secs()),
                );
                report(format!(
                    "failed to renew the Kerberos ticket for {target} ({state}): {error}"
                ));
            }
        }
    }

    fn due_targets(&self) -> Vec<String> {
        let (mut due, now) = (Vec::new(), SystemTime::now());
        for (target, state) in self.0.lock().iter_mut() {
            if state.checks_to_skip > 0 {
                state.checks_to_skip -= 1;
            } else if state.renew_at.is_none_or(|time| time <= now) {
                due.push(target.clone());
            }
        }
        due
    }

    /// Gets a new ticket from the KDC and stores it.
    fn fetch(&self, target: &str, log_in: LogIn<'_>) -> Result<Arc<Ticket>, String> {
        let start = SystemTime::now();
        let fetched = log_in().and_then(|credentials| {
            let (ticket, mut context) = (Ticket::new(credentials, target)?, SecurityContext::new());
            context.initiate(&ticket.credentials, &ticket.target, &[])?;
            // The library counts whole seconds, and would contact the KDC with an expired ticket.
            let lifetime = context.lifetime.saturating_sub(Duration::from_secs(1));
            Ok((Arc::new(ticket), lifetime))
        });
        let mut tickets = self.0.lock();
        let state = tickets.entry(target.to_owned()).or_default();
        state.checks_to_skip = state.consecutive_failures;
        state.consecutive_failures = RETRY_CHECKS_MAX.min(state.consecutive_failures + 1);
        let (ticket, lifetime) = fetched?;
        (state.checks_to_skip, state.consecutive_failures) = (0, 0);
        state.current = Some((Arc::clone(&ticket), start + lifetime));
        state.renew_at = Some(start + lifetime / 2);
        Ok(ticket)
    }
}
