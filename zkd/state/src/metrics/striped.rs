//! Statistics of which each client thread has its own copy, so that the threads do not write to one
//! cache line for every request. Readers add the copies up.

use std::cell::Cell;
use std::sync::OnceLock;

/// Number of copies. Further threads share them.
const STRIPES: usize = 64;

thread_local! {
    static STRIPE: Cell<Option<usize>> = const { Cell::new(None) };
}

/// Makes this thread write to the copies with the given number.
pub fn select_stripe(number: usize) {
    STRIPE.set(Some(number % STRIPES));
}

/// Value on its own pair of cache lines, which CPUs fetch together.
#[derive(Debug, Default)]
#[repr(align(128))]
struct Stripe<T>(OnceLock<T>);

/// Value with a copy for each thread that has [selected a stripe](select_stripe) and uses it.
#[derive(Debug, Default)]
pub(crate) struct Striped<T> {
    common: T,
    stripes: OnceLock<Box<[Stripe<T>]>>,
}

impl<T: Default> Striped<T> {
    /// Returns this thread's copy.
    #[inline]
    pub(crate) fn local(&self) -> &T {
        match STRIPE.get() {
            None => &self.common,
            Some(index) => self.stripe(index),
        }
    }

    fn stripe(&self, index: usize) -> &T {
        let create = || (0..STRIPES).map(|_| Stripe::default()).collect();
        self.stripes.get_or_init(create)[index]
            .0
            .get_or_init(T::default)
    }

    /// Returns all copies.
    pub(crate) fn iter(&self) -> impl Iterator<Item = &T> {
        let stripes = self.stripes.get().into_iter().flatten();
        stripes.filter_map(|it| it.0.get()).chain([&self.common])
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::metrics::{Counter, Summary};

    #[test]
    fn instruments_add_up_and_reset_all_stripes() {
        let (counter, striped, plain) = <(Counter, Summary, Summary)>::default();
        (0..100).for_each(|n| plain.record(n));
        for n in 0..100 {
            counter.add(n);
            striped.record(n);
            select_stripe(n as usize);
        }
        STRIPE.set(None);
        assert_eq!(counter.count(), 4950);
        assert_eq!(striped.summary(), plain.summary());
        assert_eq!(striped.distribution(), plain.distribution());
        counter.reset();
        striped.reset();
        assert_eq!((counter.count(), striped.distribution().count()), (0, 0));
    }
}
