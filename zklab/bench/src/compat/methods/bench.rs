//! Old method and constant names of the types in `bench`.

use super::*;

#[doc(hidden)]
impl BackgroundClients {
    forward!(enough => stop_recording(&self));
}

#[doc(hidden)]
impl HostLoad {
    forward!(disturb => is_busy(&self) -> bool);
    forward!(host_disturbs => has_high_steal(&self) -> bool);
}

#[doc(hidden)]
impl HostLoadMeter {
    forward!(others => finish(self) -> HostLoad);
    forward!(now => start() -> Self);
}

#[doc(hidden)]
impl MntrResponses {
    pub const SYNCS: &str = Self::FSYNC_COUNT_KEY;
}

#[doc(hidden)]
impl PendingMntr {
    forward!(ask => send(servers: &[SocketAddr]) -> Self);
    forward!(answers => wait(self) -> Option<MntrResponses>);
}

#[doc(hidden)]
impl crate::bench::PerProcessResult {
    forward!(sum => merge(
        plan: &crate::bench::BenchPlan, parts: &[Self]
    ) -> crate::bench::Measurement);
}

#[doc(hidden)]
impl crate::bench::baseline::RelayMode {
    forward!(all_for => applicable_modes(work: crate::bench::Workload, dir: &Path) -> Vec<Self>);
}
