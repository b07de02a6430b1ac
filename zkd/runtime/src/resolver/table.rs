//! The results of one kind of lookup, by name or address.
//!
//! Invariants:
//! - A lookup runs on its own thread until it ends, whether or not a caller still waits for it.
//! - At most one lookup per key is in progress.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::Instant;
use zkd_proto::log;

/// Time for which a caller waits for a new result although it has an earlier one. It exceeds the
/// response time of a working name server, because an old address may belong to another host now.
pub(super) const FRESH_RESULT_WAIT: Duration = Duration::from_millis(200);
/// A lookup that takes longer is logged.
const SLOW_LOOKUP: Duration = Duration::from_secs(1);
/// Number of keys, and so of threads. The key that has been idle for longest is forgotten first.
pub(super) const KEYS_MAX: usize = 1024;

/// Why a lookup has no result.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{message}")]
pub(crate) struct LookupError {
    pub(super) message: String,
    /// True if the name service has responded that there is no such record.
    pub(super) is_absent: bool,
}

/// What the lookups of one key have found so far.
#[derive(Clone, Debug)]
pub(crate) struct LookupState<V> {
    /// The result of the last lookup that succeeded.
    pub(crate) value: Option<V>,
    /// Set if the last lookup that ended has failed.
    pub(crate) error: Option<LookupError>,
    /// Set while a lookup is in progress.
    pub(crate) pending_since: Option<Instant>,
    started_at: Instant,
}

impl<V> LookupState<V> {
    /// Returns until when a caller should wait for the lookup in progress, before it uses `value`.
    pub(crate) fn wait_until(&self) -> Option<Instant> {
        let until = self.pending_since? + FRESH_RESULT_WAIT;
        (until > Instant::now()).then_some(until)
    }

    /// Returns `value`, unless the name service has withdrawn it.
    pub(super) fn unless_absent(self) -> Option<V> {
        let is_absent = self.error.is_some_and(|error| error.is_absent);
        self.value.filter(|_| !is_absent)
    }

    fn empty() -> Self {
        Self {
            value: None,
            error: None,
            pending_since: None,
            started_at: Instant::now(),
        }
    }
}

type BlockingLookup<K, V> = dyn Fn(&K) -> Result<V, LookupError> + Send + Sync;

/// Table of lookup results, which starts the lookups.
pub(super) struct LookupTable<K, V> {
    lookup: Box<BlockingLookup<K, V>>,
    states: Mutex<BTreeMap<K, LookupState<V>>>,
    /// Notified whenever a lookup ends.
    pub(super) changes: watch::Sender<()>,
}

impl<K, V> LookupTable<K, V>
where
    K: Clone + Ord + fmt::Display + Send + 'static,
    V: Clone + Send + 'static,
{
    pub(super) fn new(
        lookup: impl Fn(&K) -> Result<V, LookupError> + Send + Sync + 'static,
    ) -> Arc<Self> {
        Arc::new(Self {
            lookup: Box::new(lookup),
            states: Mutex::default(),
            changes: watch::Sender::new(()),
        })
    }

    pub(super) fn state(&self, key: &K) -> LookupState<V> {
        let known = self.states.lock().get(key).cloned();
        known.unwrap_or_else(LookupState::empty)
    }

    /// Starts a lookup of `key`, unless one is in progress or the table is full of such.
    pub(super) fn refresh(self: &Arc<Self>, key: &K) {
        let mut states = self.states.lock();
        if states.len() >= KEYS_MAX && !states.contains_key(key) {
            let idle = states
                .iter()
                .filter(|(_, state)| state.pending_since.is_none());
            let oldest = idle.min_by_key(|(_, state)| state.started_at);
            let Some(oldest) = oldest.map(|(key, _)| key.clone()) else {
                return;
            };
            states.remove(&oldest);
        }

        let state = states.entry(key.clone()).or_insert_with(LookupState::empty);
        if state.pending_since.is_some() {
            return;
        }
        let now = Instant::now();
        state.pending_since = Some(now);
        state.started_at = now;
        drop(states);

        let table = Arc::clone(self);
        let owned_key = key.clone();
        let spawned = std::thread::Builder::new()
            .name("lookup".to_owned())
            .spawn(move || table.finish(&owned_key, (table.lookup)(&owned_key)));
        if let Err(error) = spawned {
            let error = LookupError {
                message: format!("failed to start a thread for the lookup: {error}"),
                is_absent: false,
            };
            self.finish(key, Err(error));
        }
    }

    /// Looks `key` up. If an earlier lookup has ended, waits only for [`FRESH_RESULT_WAIT`].
    pub(super) async fn look_up(self: &Arc<Self>, key: &K) -> LookupState<V> {
        self.refresh(key);
        match self.wait_briefly(key).await {
            state if state.value.is_some() || state.error.is_some() => state,
            _ => self.wait(key).await,
        }
    }

    /// Waits until the lookup of `key` has ended, or has taken [`FRESH_RESULT_WAIT`].
    pub(super) async fn wait_briefly(&self, key: &K) -> LookupState<V> {
        if let Some(until) = self.state(key).wait_until() {
            let _ = tokio::time::timeout_at(until, self.wait(key)).await;
        }
        self.state(key)
    }

    /// Waits until the lookup of `key` that is now in progress has ended.
    pub(super) async fn wait(&self, key: &K) -> LookupState<V> {
        let mut changes = self.changes.subscribe();
        let awaited = self.state(key).pending_since;
        loop {
            let state = self.state(key);
            if awaited.is_none() || state.pending_since != awaited {
                return state;
            }
            let _ = changes.changed().await;
        }
    }

    fn finish(&self, key: &K, result: Result<V, LookupError>) {
        let mut states = self.states.lock();
        let state = states.get_mut(key).expect("a pending key stays");
        let took = state.started_at.elapsed();
        let is_first_failure = state.error.is_none() && state.value.is_some();
        let error = result.as_ref().err().cloned();

        state.pending_since = None;
        state.error.clone_from(&error);
        if let Ok(value) = result {
            state.value = Some(value);
        }
        drop(states);
        self.changes.send_replace(());

        let took_ms = took.as_millis();
        match error {
            // A deleted pod has no record, and is logged as unreachable if it is needed.
            Some(error) if error.is_absent && took < SLOW_LOOKUP => {}
            Some(error) if is_first_failure => log::warn!(
                "the lookup of {key} failed after {took_ms} ms ({error}); using its last result; \
                 check the name servers"
            ),
            _ if took >= SLOW_LOOKUP => {
                log::warn!("the lookup of {key} took {took_ms} ms; check the name servers");
            }
            _ => {}
        }
    }
}
