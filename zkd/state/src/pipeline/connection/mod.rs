//! One client connection without its socket: its identity, and the state that its task and the
//! driver share. `processor` has the methods that handle its input.

pub(crate) mod state;

use std::net::IpAddr;
use std::ops::{Deref, DerefMut};
use std::sync::Arc;
use std::sync::atomic::Ordering;

use parking_lot::{Mutex, MutexGuard};
use zkd_config::FourLetterWord;
use zkd_proto::ids::{ConnId, SessionId};
use zkd_proto::record::data::Id;
use zkd_proto::time::Instant;

use self::state::{ConnectionCounters, ConnectionState};
use super::Waker;
use super::admission::budget::{Account, Charge, WaitTicket, charged_request_bytes};
use super::admission::outstanding::{ConnectionUsage, OutstandingTracker};
use super::close_reason::CloseReason;
use super::output::Output;
use super::stats::ConnectionStats;
use crate::auth;
use crate::auth::sasl::kerberos::GssOutcome;
use crate::metrics::activity::ConnectionActivity;
use crate::session::TouchCell;

/// Instruction to the connection's task on whether to keep reading the socket.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReadInterest {
    /// Keep reading.
    Read,
    /// Stop reading. Call [`ServerCnxn::on_bytes`] again, even without new bytes, after a wake-up
    /// and after taking output.
    Hold,
    /// The next request is a large read. Take the output, let other connections run, and call
    /// [`ServerCnxn::on_bytes`] again, which then serves the read or waits for memory.
    Large,
    /// The client sent a Kerberos token. Get it with [`ServerCnxn::take_unverified_gss_token`],
    /// verify it, pass the result to [`ServerCnxn::set_gss_outcome`], and call
    /// [`ServerCnxn::on_bytes`] again.
    Prove,
    /// The client sent a four-letter word instead of a connect request. Write the response, then
    /// close.
    FourLetter(FourLetterWord),
    /// Stop reading, and close the socket once [`OutputStatus::close`] is set and the output is
    /// sent.
    Close,
}

/// Status of a connection after [`ServerCnxn::take_output`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct OutputStatus {
    /// No more output will follow: close the socket after sending these bytes.
    pub close: bool,
    /// The connection was aborted: close the socket immediately and discard unsent output.
    pub given_up: bool,
}

/// One client connection, shared by the task that owns its socket and the driver.
pub struct ServerCnxn {
    id: ConnId,
    peer: IpAddr,
    accepted_at: Instant,
    pub(super) waker: Arc<dyn Waker>,
    touch: Arc<TouchCell>,
    /// The server-wide backpressure counters.
    pub(super) outstanding_tracker: Arc<OutstandingTracker>,
    state: Mutex<ConnectionState>,
    /// The output that the task is sending. It is kept here so that any thread can free it, and is
    /// locked before `state`.
    pub sending: Mutex<Output>,
}

impl Drop for ServerCnxn {
    fn drop(&mut self) {
        let reported = self.state.get_mut().flow.reported;
        self.outstanding_tracker
            .update(reported, ConnectionUsage::default());
        let budget = &self.outstanding_tracker.budget;
        budget.connections.fetch_sub(1, Ordering::SeqCst);
    }
}

/// The only way to change a connection's state. It updates the server-wide counters before it
/// releases the lock, so that they never miss a change.
pub(super) struct StateGuard<'a> {
    state: MutexGuard<'a, ConnectionState>,
    tracker: &'a OutstandingTracker,
}

impl StateGuard<'_> {
    /// Updates the counters without releasing the lock.
    #[inline]
    pub(super) fn report_now(&mut self) {
        self.state.report_usage(self.tracker);
    }
}

impl Deref for StateGuard<'_> {
    type Target = ConnectionState;

    #[inline]
    fn deref(&self) -> &ConnectionState {
        &self.state
    }
}

impl DerefMut for StateGuard<'_> {
    #[inline]
    fn deref_mut(&mut self) -> &mut ConnectionState {
        &mut self.state
    }
}

impl Drop for StateGuard<'_> {
    #[inline]
    fn drop(&mut self) {
        self.report_now();
    }
}

impl ServerCnxn {
    pub(super) fn new(
        id: ConnId,
        peer: IpAddr,
        waker: Arc<dyn Waker>,
        load: Arc<OutstandingTracker>,
        now: Instant,
    ) -> Self {
        let mut state = ConnectionState::new(auth::initial_ids(peer));
        state.activity = ConnectionActivity::new(peer, id.0, now);
        load.budget.connections.fetch_add(1, Ordering::SeqCst);
        Self {
            id,
            peer,
            accepted_at: now,
            waker,
            touch: Arc::default(),
            outstanding_tracker: load,
            state: Mutex::new(state),
            sending: Mutex::default(),
        }
    }

    /// Adds identities that the client established before its first frame, for example with a TLS
    /// certificate.
    pub fn add_identities(&self, more: Vec<Id>) {
        let mut state = self.state_mut();
        state.session.ids = auth::merge_ids(&state.session.ids, more);
    }

    /// Takes the Kerberos token that awaits verification, if any.
    #[must_use]
    pub fn take_unverified_gss_token(&self) -> Option<Vec<u8>> {
        self.state_mut().session.sasl.take_unverified_gss_token()
    }

    /// Supplies the result of verifying the token from [`Self::take_unverified_gss_token`].
    pub fn set_gss_outcome(&self, outcome: Result<GssOutcome, String>) {
        self.state_mut().session.sasl.set_gss_outcome(outcome);
    }

    /// Aborts the connection because the client has read none of the `bytes` that its task buffers
    /// for `ms` milliseconds.
    pub fn abort_stalled(&self, bytes: usize, ms: u64) {
        let mut state = self.state_mut();
        let waiting = bytes + state.output.len();
        state.abort(CloseReason::NotReading(waiting, ms));
    }

    /// Returns true if the connection was aborted, so that unsent output can be discarded.
    #[must_use]
    pub fn is_aborted(&self) -> bool {
        self.state().flow.is_aborted
    }

    /// Moves the pending output to the end of `out`.
    pub fn take_output(&self, out: &mut Vec<u8>) -> OutputStatus {
        let mut taken = None;
        let status = self.take_output_with(|output| taken = output.move_to(out));
        if let Some(taken) = taken {
            taken.slices(0, usize::MAX).for_each(|it| out.extend(it));
        }
        status
    }

    /// Exchanges the pending output for `empty`, without copying its shared parts.
    pub fn swap_output(&self, empty: &mut Output) -> OutputStatus {
        debug_assert!(empty.is_empty());
        self.take_output_with(|output| std::mem::swap(output, empty))
    }

    #[inline]
    fn take_output_with(&self, take: impl FnOnce(&mut Output)) -> OutputStatus {
        let mut state = self.state_mut();
        state.take_output(&self.outstanding_tracker.budget, take);
        OutputStatus {
            close: state.is_output_finished(),
            given_up: state.flow.is_aborted,
        }
    }

    /// Reserves `bytes` more for the task's input. Otherwise returns false and leaves a `ticket`,
    /// with which the task must try again when it is woken.
    pub fn reserve_input(&self, bytes: usize, ticket: &mut Option<WaitTicket>) -> bool {
        let budget = &self.outstanding_tracker.budget;
        let charge = budget.reserve(Account::Requests, bytes, ticket, &self.waker);
        charge.map(|it| self.add_input_charge(it)).is_some()
    }

    /// Reserves `bytes` more for input that cannot be processed yet, or returns false.
    pub fn reserve_input_ahead(&self, bytes: usize) -> bool {
        let budget = &self.outstanding_tracker.budget;
        let charge = budget.reserve_ahead(Account::Requests, bytes);
        charge.map(|it| self.add_input_charge(it)).is_some()
    }

    fn add_input_charge(&self, charge: Charge) {
        match &mut self.state_mut().flow.input_charge {
            Some(held) => held.merge(charge),
            none => *none = Some(charge),
        }
    }

    /// Records `since` when the client has not continued its reserved request, which gives its share
    /// of the budget to other requests, or with `None` that it has continued.
    pub fn set_input_idle(&self, since: Option<Instant>) {
        let flow = &mut self.state_mut().flow;
        if let Some(charge) = &mut flow.input_charge {
            charge.move_to(since.map_or(Account::Requests, |_| Account::IdleRequests));
            flow.input_idle_since = since;
        }
    }

    /// Returns true if a response waits for memory of the client budget.
    pub fn is_waiting_for_response_memory(&self) -> bool {
        self.state().flow.response_ticket.is_some()
    }

    /// Leaves the queue for response memory, because the client must first read earlier output.
    pub fn stop_waiting_for_response_memory(&self) {
        self.state_mut().flow.response_ticket = None;
    }

    /// Returns the bytes of `account` that the connection keeps in memory, alone or with others.
    pub(super) fn held_bytes(&self, account: Account) -> usize {
        let sending = self.sending.lock().held_bytes(account);
        let state = self.state();
        let input = state.flow.input_charge.as_ref();
        let input = input.map_or(0, |it| it.bytes_in(account));
        match account {
            Account::Requests => input + charged_request_bytes(state.usage().request_bytes),
            Account::IdleRequests => input,
            _ => sending + state.output.held_bytes(account),
        }
    }

    /// Closes the connection, and releases its memory before it returns.
    pub(super) fn abort(&self, reason: CloseReason) {
        self.state_mut().abort(reason);
        self.sending.lock().clear();
        self.wake();
    }

    /// Counts the response to a four-letter word, which bypasses the output buffer.
    pub fn record_four_letter_response(&self, bytes: usize, now: Instant) {
        self.state_mut().activity.counts_mut(now).sent_bytes += bytes as u64;
    }

    /// Takes the reason why the server closed the connection, so that it is logged once. Returns
    /// `None` if there is none.
    pub fn take_close_reason(&self) -> Option<CloseReason> {
        self.state_mut().close_reason.take()
    }

    /// Returns the connection's id.
    #[must_use]
    pub fn id(&self) -> ConnId {
        self.id
    }

    /// Returns the client's address.
    #[must_use]
    pub fn peer(&self) -> IpAddr {
        self.peer
    }

    /// Returns the session id, or 0 before the handshake.
    #[must_use]
    pub fn session(&self) -> SessionId {
        self.state().session.id
    }

    /// Returns the time at which the connection was accepted.
    #[must_use]
    pub(crate) fn accepted_at(&self) -> Instant {
        self.accepted_at
    }

    /// Returns the statistics that the `cons` command reports.
    #[must_use]
    pub fn stats(&self) -> ConnectionStats {
        let state = self.state();
        state.stats(self.id, self.peer, self.accepted_at, self.touch.last())
    }

    pub(super) fn reset_stats(&self) {
        self.state_mut().counters = ConnectionCounters::default();
    }

    /// Locks the state for reading.
    #[inline]
    pub(super) fn state(&self) -> impl Deref<Target = ConnectionState> {
        self.state.lock()
    }

    /// Locks the state for a change.
    #[inline]
    pub(super) fn state_mut(&self) -> StateGuard<'_> {
        StateGuard {
            state: self.state.lock(),
            tracker: &self.outstanding_tracker,
        }
    }

    pub(super) fn touch(&self) -> &Arc<TouchCell> {
        &self.touch
    }

    pub(super) fn wake(&self) {
        self.waker.wake();
    }

    /// Closes the connection like [`Self::shut_down`], and records the reason for the server log.
    pub(super) fn close_with(&self, reason: CloseReason) -> ReadInterest {
        self.state_mut().close_reason = Some(reason);
        self.shut_down()
    }

    /// Stops processing requests and drops the pending ones. Output that is already encoded is
    /// still sent.
    pub(super) fn shut_down(&self) -> ReadInterest {
        let mut state = self.state_mut();
        state.shut_down();
        if let Some(entry) = state.flow.throttled.take() {
            self.outstanding_tracker.throttled_connections.remove(entry);
        }
        ReadInterest::Close
    }
}
