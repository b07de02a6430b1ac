//! Old method and constant names of the types in `clock_skew`.

use super::*;

#[doc(hidden)]
impl Skew {
    forward!(shown_at => to_skewed_ns(&self, true_ns: i64) -> i64);
    forward!(apply => to_skewed_ns(&self, real_ns: i64) -> i64);
}

#[doc(hidden)]
impl TimedWaitHandler {
    pub fn trap(self: &Arc<Self>, command: &mut Command) -> std::io::Result<()> {
        self.intercept(command)
    }
    pub fn answer<'scope>(
        &'scope self,
        scope: &'scope Scope<'scope, '_>,
        listener: &'scope OwnedFd,
        held: PendingSyscall,
        wait: TimedWait,
    ) {
        self.handle(scope, listener, held, wait)
    }
}
