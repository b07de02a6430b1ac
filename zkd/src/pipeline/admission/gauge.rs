//! A server-wide sum to which owners contribute for as long as they live.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

/// Sum of the amounts of all live [`Charge`]s.
#[derive(Default)]
pub(crate) struct Gauge(Arc<AtomicUsize>);

/// Amount that counts toward a [`Gauge`] until the charge is dropped.
pub(crate) struct Charge {
    sum: Arc<AtomicUsize>,
    amount: usize,
}

impl Gauge {
    #[inline]
    pub(crate) fn get(&self) -> usize {
        self.0.load(Ordering::Relaxed)
    }

    pub(crate) fn charge(&self, amount: usize) -> Charge {
        self.0.fetch_add(amount, Ordering::Relaxed);
        Charge {
            sum: Arc::clone(&self.0),
            amount,
        }
    }
}

impl Drop for Charge {
    fn drop(&mut self) {
        self.sum.fetch_sub(self.amount, Ordering::Relaxed);
    }
}
