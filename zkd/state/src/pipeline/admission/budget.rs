//! The budget for all buffers of all client connections (`clientMemoryMaxBytes`).
//!
//! A buffer holds a [`Charge`] until it is freed. Requests may fill a quarter of the budget and
//! responses half of it; beyond that they wait, each kind in its own queue. Watch events cannot
//! wait, and use whatever is free. So does a request that its client has stopped sending, which
//! therefore keeps no other waiting. `server::memory` has the rule that disconnects.
//!
//! Slow clients can fill a share with large messages for many seconds. Smaller messages therefore
//! have some headroom above the share, and may pass the first waiter. Two limits protect it:
//! - Messages that have passed hold at most half of a share while they are being sent or received.
//!   A request no longer counts toward this once its client has paused.
//! - Received requests keep their memory until they commit. They stop passing once a whole share
//!   has passed a request that waits only for those commits.
//!
//! The queues cannot deadlock:
//! - A connection that waits for request memory holds none, and responses never wait for requests.
//! - Memory that is taken ahead of need fills at most half of a share ([`ClientBudget::reserve_ahead`]),
//!   and no waiter needs more than the other half to be free.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering::SeqCst;
use std::sync::atomic::{AtomicBool, AtomicUsize};

use parking_lot::Mutex;

use crate::pipeline::Waker;

/// Bytes that each buffer of a connection may hold without a charge, so that small requests never
/// wait and write to no shared counter. For input, see [`ClientBudget::input_allowance`].
pub const ALLOWANCE_BYTES: usize = 16 << 10;
/// Size in bytes below which a copy is cheaper than a reference, and a buffer is kept for reuse.
pub const SMALL_BYTES: usize = 1 << 10;
/// Bytes that a connection may receive, encode or send without waiting for a turn.
pub const TURN_BYTES: usize = 64 << 10;
/// Bytes of writes in flight, of reads between them, or of cached responses, beyond which more of
/// them gain no speed. A commit takes about 20 ms to encode that many reads.
pub(crate) const WORKING_SET_BYTES: usize = 16 << 20;

/// Rounds the size of a buffer down to whole allowances.
#[inline]
pub(crate) fn charged_bytes(bytes: usize) -> usize {
    bytes - bytes % ALLOWANCE_BYTES
}

/// Rounds the size of a connection's pending requests down, so that a few small ones are free.
#[inline]
pub(crate) fn charged_request_bytes(bytes: usize) -> usize {
    bytes - bytes % SMALL_BYTES
}

/// Returns the number of allowances that a message takes. Messages of one class keep their order.
fn size_class(bytes: usize) -> usize {
    bytes.div_ceil(ALLOWANCE_BYTES).max(1)
}

/// What charged bytes are used for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Account {
    /// Requests that are being received or have no response yet.
    Requests,
    /// Requests that their clients have stopped sending. They count toward no share.
    IdleRequests,
    /// Encoded responses, and the values that they share.
    Responses,
    /// Responses that are yet to be encoded. They count toward the share of [`Self::Responses`].
    Reserved,
    /// Watch events that are not sent yet.
    Events,
    /// The identities of the connections. They may fill an eighth of the budget.
    Identities,
    /// Not memory, but the bytes that commits will have to encode for reads between two writes.
    QueuedReads,
}

struct Waiter {
    bytes: usize,
    /// Whether it has asked as the first of its queue. Otherwise it is woken as soon as it is the
    /// first, because its value may have been encoded for another connection by then.
    has_been_first: bool,
    /// Bytes of the smaller messages that have passed it as the first of its queue.
    passed_bytes: usize,
    waker: Arc<dyn Waker>,
}

/// Connections that wait for one share of the budget.
#[derive(Default)]
struct WaitQueue {
    /// The waiters by order of arrival.
    waiters: Mutex<BTreeMap<u64, Waiter>>,
    has_waiters: AtomicBool,
    /// Bytes of the messages in transit that have passed a waiter.
    passing_bytes: Arc<AtomicUsize>,
}

/// Memory use of all client connections, and its limit. Its locks come last in the lock order.
pub struct ClientBudget {
    limit: AtomicUsize,
    /// See [`Self::set_ceiling`].
    ceiling: AtomicUsize,
    used: [AtomicUsize; 7],
    /// Number of open connections, which divide the input allowances among them.
    pub(in crate::pipeline) connections: AtomicUsize,
    /// Number of open connections that use TLS, whose record buffers hold no charge.
    pub tls_connections: AtomicUsize,
    /// Size in bytes of all requests that have been received and have no response yet.
    pub(super) pending_bytes: AtomicUsize,
    request_queue: WaitQueue,
    response_queue: WaitQueue,
}

/// Bytes that count toward an account until the charge is dropped.
pub(crate) struct Charge {
    budget: Arc<ClientBudget>,
    account: Account,
    bytes: usize,
    /// Present if the message has passed a waiter. Resizing the charge ends it.
    pub(in crate::pipeline) pass: Option<Pass>,
}

/// Counts a message that has passed a waiter, until the message has been sent or received.
pub(in crate::pipeline) struct Pass {
    passing_bytes: Arc<AtomicUsize>,
    bytes: usize,
}

impl Pass {
    fn new(queue: &WaitQueue, bytes: usize) -> Self {
        queue.passing_bytes.fetch_add(bytes, SeqCst);
        Self {
            passing_bytes: Arc::clone(&queue.passing_bytes),
            bytes,
        }
    }
}

impl Drop for Pass {
    fn drop(&mut self) {
        self.passing_bytes.fetch_sub(self.bytes, SeqCst);
    }
}

/// Position in a queue for memory. Its owner must drop it while it cannot react to a wake-up.
pub struct WaitTicket {
    budget: Arc<ClientBudget>,
    account: Account,
    number: u64,
}

impl Default for ClientBudget {
    /// Returns a budget of 1 GiB, for a server that no runtime configures.
    fn default() -> Self {
        Self {
            limit: AtomicUsize::new(1 << 30),
            ceiling: AtomicUsize::new(0),
            used: Default::default(),
            connections: AtomicUsize::new(0),
            tls_connections: AtomicUsize::new(0),
            pending_bytes: AtomicUsize::new(0),
            request_queue: WaitQueue::default(),
            response_queue: WaitQueue::default(),
        }
    }
}

impl ClientBudget {
    /// Returns the size of the budget in bytes.
    pub fn limit(&self) -> usize {
        self.limit.load(SeqCst)
    }

    /// Changes the limit, and wakes waiting connections if it has grown.
    pub fn set_limit(&self, bytes: usize) {
        if self.limit.swap(bytes, SeqCst) < bytes {
            self.wake_first(Account::Requests);
            self.wake_first(Account::Responses);
        }
    }

    /// Returns the bytes that all buffers may take while one message is larger than its share.
    pub fn ceiling(&self) -> usize {
        self.ceiling.load(SeqCst).max(self.limit())
    }

    /// Lets a single message exceed the limit, up to `max` bytes, if the process has `free` bytes for
    /// it and for the requests and responses that may be buffered beside it.
    pub fn set_ceiling(&self, free: usize, max: usize) {
        let others = self.share(Account::Requests) + self.spare_share(Account::Responses);
        let bytes = free.saturating_add(self.total()).saturating_sub(others);
        self.ceiling.store(bytes.min(max), SeqCst);
    }

    #[inline]
    pub(crate) fn used(&self, account: Account) -> usize {
        self.used[account as usize].load(SeqCst)
    }

    /// Returns the bytes of all buffers.
    #[inline]
    pub fn total(&self) -> usize {
        self.used(Account::Requests) + self.used(Account::Responses) + self.used_outside_shares()
    }

    #[inline]
    fn used_outside_shares(&self) -> usize {
        self.used(Account::Events)
            + self.used(Account::IdleRequests)
            + self.used(Account::Identities)
    }

    /// Returns true if a connection must be closed. Below the ceiling, an overdrawn share only makes
    /// its queue wait.
    #[inline]
    pub(crate) fn is_exceeded(&self) -> bool {
        let within_share = |account| self.used(account).min(self.share(account));
        let shares = within_share(Account::Requests) + within_share(Account::Responses);
        shares + self.used_outside_shares() > self.limit() || self.total() > self.ceiling()
    }

    fn share(&self, account: Account) -> usize {
        self.limit() / if account == Account::Requests { 4 } else { 2 }
    }

    /// Returns the part of the account's share that may be taken ahead of need.
    pub(crate) fn spare_share(&self, account: Account) -> usize {
        self.share(account) / 2
    }

    /// Returns the bytes of the account that may be used only for speed: to pipeline or to cache.
    pub(crate) fn working_set(&self, account: Account) -> usize {
        self.spare_share(account).min(WORKING_SET_BYTES)
    }

    /// Returns the bytes that a connection may receive without a reservation. The allowances of all
    /// connections together fit into the spare share, but each has space for a small request.
    pub fn input_allowance(&self) -> usize {
        let connections = self.connections.load(SeqCst).max(1);
        (self.spare_share(Account::Requests) / connections).clamp(SMALL_BYTES, ALLOWANCE_BYTES)
    }

    fn used_of_share(&self, account: Account) -> usize {
        match account {
            Account::Requests => self.used(account),
            _ => self.used(Account::Responses) + self.used(Account::Reserved),
        }
    }

    fn queue(&self, account: Account) -> &WaitQueue {
        match account {
            Account::Requests => &self.request_queue,
            _ => &self.response_queue,
        }
    }

    fn can_fit(&self, account: Account, bytes: usize) -> bool {
        self.can_fit_beside(self.used_of_share(account), account, bytes)
    }

    fn can_fit_beside(&self, used: usize, account: Account, bytes: usize) -> bool {
        let needed = bytes.min(self.spare_share(account));
        used + needed <= self.share(account) + self.headroom(bytes)
    }

    /// Returns the bytes by which a message may exceed its share. This shrinks with the size, so
    /// messages of any size leave some to smaller ones.
    ///
    /// The headroom of both queues together is at most the quarter which the shares leave free.
    fn headroom(&self, bytes: usize) -> usize {
        self.spare_share(Account::Requests) / size_class(bytes)
    }

    /// Returns true if `first` has been passed for long, and would fit after the pending commits.
    fn is_starved(&self, account: Account, first: &Waiter) -> bool {
        let pending = self.pending_bytes.load(SeqCst);
        let arriving = self.used(account).saturating_sub(pending);
        account == Account::Requests
            && first.passed_bytes >= self.share(account)
            && self.can_fit_beside(arriving, account, first.bytes)
    }

    fn can_pass(&self, account: Account, bytes: usize, first: &Waiter) -> bool {
        let passing = self.queue(account).passing_bytes.load(SeqCst);
        size_class(bytes) < size_class(first.bytes)
            && passing + bytes <= self.spare_share(account).midpoint(self.headroom(bytes))
            && !self.is_starved(account, first)
    }

    fn is_due(&self, account: Account, first: &Waiter) -> bool {
        !first.has_been_first || self.can_fit(account, first.bytes)
    }

    /// Returns true if a connection waits for memory of this account.
    pub fn has_waiters(&self, account: Account) -> bool {
        self.queue(account).has_waiters.load(SeqCst)
    }

    /// Returns the number of requests and responses that wait for memory.
    pub fn waiter_count(&self) -> usize {
        let queues = [&self.request_queue, &self.response_queue];
        queues.iter().map(|it| it.waiters.lock().len()).sum()
    }

    /// Returns true if a connection may exceed its allowance by up to [`TURN_BYTES`] at once.
    pub(crate) fn has_capacity(&self, account: Account) -> bool {
        !self.has_waiters(account) && self.can_fit(account, TURN_BYTES)
    }

    /// Returns the bytes that the identities of all connections may take.
    pub(crate) fn identity_bytes_max(&self) -> usize {
        self.limit() / 8
    }

    /// Charges `bytes` regardless of the limit.
    pub(crate) fn charge(self: &Arc<Self>, account: Account, bytes: usize) -> Charge {
        self.adjust(account, 0, bytes);
        Charge {
            budget: Arc::clone(self),
            account,
            bytes,
            pass: None,
        }
    }

    /// Reserves `bytes` if it is the caller's turn. Otherwise leaves a `ticket`, and calls `waker` when
    /// the caller should try again with it.
    pub(crate) fn reserve(
        self: &Arc<Self>,
        account: Account,
        bytes: usize,
        ticket: &mut Option<WaitTicket>,
        waker: &Arc<dyn Waker>,
    ) -> Option<Charge> {
        let queue = self.queue(account);
        let mut waiters = queue.waiters.lock();
        let own = ticket.as_ref().map(|ticket| ticket.number);
        let is_first = waiters.keys().next().copied() == own;
        let ahead = waiters.values_mut().next().filter(|_| !is_first);
        let has_turn = (ahead.as_ref()).is_none_or(|first| self.can_pass(account, bytes, first));

        if has_turn && self.can_fit(account, bytes) {
            let mut charge = self.charge(account, bytes);
            if let Some(first) = ahead {
                first.passed_bytes += bytes;
                charge.pass = Some(Pass::new(queue, bytes));
            }
            drop(waiters);
            *ticket = None;
            return Some(charge);
        }

        let ticket = ticket.get_or_insert_with(|| WaitTicket {
            budget: Arc::clone(self),
            account,
            number: waiters.keys().next_back().map_or(0, |last| last + 1),
        });
        let waiter = Waiter {
            bytes,
            has_been_first: is_first,
            passed_bytes: waiters
                .get(&ticket.number)
                .map_or(0, |waiter| waiter.passed_bytes),
            waker: Arc::clone(waker),
        };
        waiters.insert(ticket.number, waiter);
        queue.has_waiters.store(true, SeqCst);
        drop(waiters);

        // Another thread may have freed memory before it could see the flag.
        self.wake_first(account);
        None
    }

    /// Reserves `bytes` that the connection can do without, if no other connection can miss them.
    pub(crate) fn reserve_ahead(
        self: &Arc<Self>,
        account: Account,
        bytes: usize,
    ) -> Option<Charge> {
        let waiters = self.queue(account).waiters.lock();
        let fits = self.used_of_share(account) + bytes <= self.spare_share(account);
        (fits && waiters.is_empty()).then(|| self.charge(account, bytes))
    }

    /// Replaces `before` bytes of the account with `after` bytes.
    #[inline]
    pub(super) fn adjust(&self, account: Account, before: usize, after: usize) {
        if after > before {
            self.used[account as usize].fetch_add(after - before, SeqCst);
        } else if after < before {
            self.used[account as usize].fetch_sub(before - after, SeqCst);
            self.wake_first(account);
        }
    }

    fn wake_first(&self, account: Account) {
        if self.has_waiters(account)
            && let Some(first) = self.queue(account).waiters.lock().values().next()
            && self.is_due(account, first)
        {
            first.waker.wake();
        }
    }
}

impl Charge {
    /// Returns the bytes that are charged to `account`.
    pub(crate) fn bytes_in(&self, account: Account) -> usize {
        if self.account == account {
            self.bytes
        } else {
            0
        }
    }

    pub(crate) fn resize(&mut self, bytes: usize) {
        self.pass = None;
        let before = std::mem::replace(&mut self.bytes, bytes);
        self.budget.adjust(self.account, before, bytes);
    }

    pub(crate) fn move_to(&mut self, account: Account) {
        let bytes = self.bytes;
        self.resize(0);
        self.account = account;
        self.resize(bytes);
    }

    /// Takes over the bytes of another charge to the same account.
    pub(crate) fn merge(&mut self, mut other: Self) {
        debug_assert_eq!(self.account, other.account);
        self.bytes += std::mem::take(&mut other.bytes);
        self.pass = other.pass.take().or(self.pass.take());
    }
}

impl Drop for Charge {
    fn drop(&mut self) {
        self.resize(0);
    }
}

impl WaitTicket {
    /// Returns true if the owner should call [`ClientBudget::reserve`] again. Only the first waiter
    /// is woken for this; the others must check periodically whether they can pass it.
    pub(crate) fn is_due(&self) -> bool {
        let waiters = self.budget.queue(self.account).waiters.lock();
        waiters.first_key_value().is_some_and(|(number, first)| {
            if *number == self.number {
                return self.budget.is_due(self.account, first);
            }
            let bytes = waiters[&self.number].bytes;
            self.budget.can_pass(self.account, bytes, first)
                && self.budget.can_fit(self.account, bytes)
        })
    }
}

impl Drop for WaitTicket {
    fn drop(&mut self) {
        let queue = self.budget.queue(self.account);
        let mut waiters = queue.waiters.lock();
        waiters.remove(&self.number);
        queue.has_waiters.store(!waiters.is_empty(), SeqCst);
        drop(waiters);
        self.budget.wake_first(self.account);
    }
}

#[cfg(test)]
mod tests {
    use zkd_proto::prng::Prng;

    use super::*;

    struct WakeFlag(AtomicBool);

    impl Waker for WakeFlag {
        fn wake(&self) {
            self.0.store(true, SeqCst);
        }
    }

    #[test]
    fn smaller_messages_pass_large_ones_that_fill_the_share() {
        let waker: Arc<dyn Waker> = Arc::new(WakeFlag(false.into()));
        let (budget, mut held, mut tickets) = (Arc::<ClientBudget>::default(), vec![], vec![]);
        budget.set_limit(128 << 20);
        for account in [Account::Requests, Account::Reserved] {
            for bytes in [1_000_000, 300_000, 130_000, 30_000] {
                let (mut ticket, before) = (None, held.len());
                held.extend(std::iter::from_fn(|| {
                    budget.reserve(account, bytes, &mut ticket, &waker)
                }));
                assert!(held.len() > before, "{bytes}");
                tickets.push(ticket);
                assert_eq!(budget.waiter_count(), tickets.len());
            }
        }
        assert!(budget.total() + budget.used(Account::Reserved) <= budget.limit());
    }

    fn budget_of(limit: usize) -> (Arc<ClientBudget>, Arc<dyn Waker>) {
        let budget = Arc::<ClientBudget>::default();
        budget.set_limit(limit);
        (budget, Arc::new(WakeFlag(false.into())))
    }

    #[test]
    fn each_account_is_granted_exactly_its_share_and_its_spare_share() {
        for (account, share) in [(Account::Requests, 16 << 20), (Account::Reserved, 32 << 20)] {
            for excess in [0, 1] {
                let (budget, waker) = budget_of(64 << 20);
                let is_granted = budget.reserve_ahead(account, share / 2 + excess).is_some();
                assert_eq!(is_granted, excess == 0);
                // A message of 1 MiB has 128 KiB of headroom.
                let _held = budget.charge(account, share + (128 << 10) - (1 << 20) + excess);
                let charge = budget.reserve(account, 1 << 20, &mut None, &waker);
                assert_eq!(charge.is_some(), excess == 0);
            }
        }
    }

    #[test]
    fn stream_of_smaller_messages_passes_for_one_share_unless_slow_clients_fill_it() {
        let ((budget, waker), account) = (budget_of(64 << 20), Account::Requests);
        let (_held, mut ticket) = (budget.charge(account, 16 << 20), None);
        let is_granted =
            |bytes, ticket: &mut _| budget.reserve(account, bytes, ticket, &waker).is_some();
        budget.pending_bytes.store(1 << 20, SeqCst);
        for _ in 0..1024 {
            assert!(!is_granted(1 << 20, &mut ticket));
            assert!(is_granted(16 << 10, &mut None));
        }
        assert!(!is_granted(16 << 10, &mut None));
        budget.pending_bytes.store(1 << 19, SeqCst);
        assert!(is_granted(16 << 10, &mut None));
    }

    #[test]
    fn slow_clients_that_keep_passing_do_not_starve_the_first_waiter() {
        for seed in 0..200 {
            let mut prng = Prng::new(seed);
            let (budget, waker) = budget_of(prng.between(8 << 20, 128 << 20) as usize);
            let account = *prng.pick(&[Account::Requests, Account::Reserved]);
            let small = prng.between(20_000, 900_000) as usize;
            let large = prng.between(1_000_000, 40_000_000) as usize;
            let reserve_small = || {
                let mut charge = budget.charge(account, 0);
                charge.merge(budget.reserve(account, small, &mut None, &waker)?);
                Some(charge)
            };
            let mut earlier = Vec::from_iter(std::iter::from_fn(reserve_small));
            let (mut ticket, mut passed) = (None, Vec::new());
            while budget
                .reserve(account, large, &mut ticket, &waker)
                .is_none()
            {
                assert!(
                    earlier.pop().is_some(),
                    "seed {seed}: only later messages hold memory"
                );
                passed.extend(std::iter::from_fn(reserve_small));
            }
            passed.iter_mut().for_each(|charge| charge.resize(0));
            assert_eq!(budget.queue(account).passing_bytes.load(SeqCst), 0);
        }
    }

    #[test]
    fn passing_messages_hold_a_limited_part_and_leave_some_to_smaller_ones() {
        let ((budget, waker), account) = (budget_of(64 << 20), Account::Reserved);
        let (held, mut ticket) = (budget.charge(account, 32 << 20), None);
        assert!(
            budget
                .reserve(account, 2 << 20, &mut ticket, &waker)
                .is_none()
        );
        drop(held);
        let fill = |bytes| {
            Vec::from_iter(std::iter::from_fn(|| {
                budget.reserve(account, bytes, &mut None, &waker)
            }))
        };
        let passed = [1 << 20, 32 << 10].map(fill);
        assert_eq!(passed.map(|charges| charges.len()), [8, 64]);
    }

    #[test]
    fn events_may_reach_the_limit_and_one_message_the_ceiling() {
        for (account, max) in [(Account::Events, 1000), (Account::Responses, 3000)] {
            let (budget, _) = budget_of(1000);
            budget.set_ceiling(usize::MAX, 3000);
            let mut charge = budget.charge(account, max);
            assert!(!budget.is_exceeded());
            charge.merge(budget.charge(account, 1));
            assert!(budget.is_exceeded());
        }
    }

    #[test]
    fn a_higher_limit_wakes_the_first_waiter_ahead_of_equal_messages() {
        let ((budget, other), account) = (budget_of(4 << 20), Account::Reserved);
        let flag = Arc::new(WakeFlag(false.into()));
        let waker: Arc<dyn Waker> = flag.clone();
        let (_held, mut ticket) = (budget.charge(account, 2 << 20), None);
        assert!(
            budget
                .reserve(account, 1 << 20, &mut ticket, &waker)
                .is_none()
        );
        assert!(!flag.0.load(SeqCst));
        budget.set_limit(64 << 20);
        assert!(flag.0.load(SeqCst));
        assert!(
            budget
                .reserve(account, 1 << 20, &mut None, &other)
                .is_none()
        );
    }

    #[test]
    fn waiters_of_any_size_are_woken_and_served_in_order_within_their_share() {
        for seed in 0..200 {
            let (mut prng, budget) = (Prng::new(seed), Arc::<ClientBudget>::default());
            budget.set_limit(4_000_000);
            let mut accounts = [Account::Requests, Account::Reserved];
            accounts.rotate_left(seed as usize % 2);
            let [account, other] = accounts;
            // None of these is ever released.
            let _others = [other, Account::Events].map(|it| budget.charge(it, 4_000_000));
            let _ahead = Vec::from_iter(std::iter::from_fn(|| {
                budget.reserve_ahead(account, 100_000)
            }));
            let mut waiting = Vec::from_iter((0..30).map(|_| {
                let bytes = prng.between(1, 3_000_000) as usize >> prng.below(5);
                (bytes + 1, None, Arc::new(WakeFlag(true.into())))
            }));
            let mut held = Vec::new();
            while !waiting.is_empty() {
                let Some(at) = waiting.iter().position(|it| it.2.0.swap(false, SeqCst)) else {
                    assert!(!held.is_empty(), "seed {seed}: deadlock");
                    assert!(budget.reserve_ahead(account, 1).is_none());
                    if prng.one_in(5) {
                        waiting.remove(0);
                    } else {
                        held.swap_remove(prng.below(held.len() as u64) as usize);
                    }
                    continue;
                };
                let first_bytes = waiting[0].0;
                let (bytes, ticket, flag) = &mut waiting[at];
                let waker: Arc<dyn Waker> = flag.clone();
                if let Some(charge) = budget.reserve(account, *bytes, ticket, &waker) {
                    let excess = bytes.saturating_sub(budget.spare_share(account));
                    let headroom = budget.spare_share(Account::Requests);
                    assert!(budget.used(account) <= budget.share(account) + headroom + excess);
                    assert!(
                        at == 0 || size_class(*bytes) < size_class(first_bytes),
                        "seed {seed}"
                    );
                    waiting.remove(at);
                    held.push(charge);
                }
            }
            assert!(!budget.has_waiters(account));
        }
    }
}
