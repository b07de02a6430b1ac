//! Old method and constant names of the types in `time`.

use super::*;

#[doc(hidden)]
impl<T: Copy + PartialEq> crate::time::TimerTable<T> {
    forward!(expired => pop_expired(&mut self, now: Instant) -> Option<T>);
}
