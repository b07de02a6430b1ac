//! Old method and constant names of the types in `disk`.

use super::*;

#[doc(hidden)]
impl FlipTarget {
    pub const WORDS: [&str; 2] = Self::NAMES;
    forward!(one => flip_bit(
        self, root: &Path, prng: &mut Prng
    ) -> std::io::Result<Option<FlippedBit>>);
}

#[doc(hidden)]
impl NodeDisk {
    pub fn trap(
        self: &Arc<Self>,
        command: &mut Command,
        waits: &Arc<TimedWaitHandler>,
    ) -> std::io::Result<()> {
        self.intercept(command, waits)
    }
    forward!(order => set_faults(&self, orders: DiskFaultConfig));
    forward!(take_stock => mark_all_durable(&self) -> std::io::Result<()>);
    forward!(cut => cut_power(&self, torn: bool, seed: u64) -> Result<PowerLossReport, LabError>);
    forward!(has_failed => has_injected_io_failure(&self) -> bool);
}
