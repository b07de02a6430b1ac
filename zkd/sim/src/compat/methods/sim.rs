//! Old method and constant names of the types in `sim`.

#[cfg(any(test, feature = "sim"))]
#[doc(hidden)]
impl crate::sim::FaultyDisk {
    forward!(turn_bits => flip_bits_in_txn_log(
        &self, prng: &mut crate::prng::Prng
    ) -> Option<String>);
    forward!(doom => lose_power_in_fsync(&self));
    forward!(is_doomed => is_power_loss_pending(&self) -> bool);
}

#[cfg(any(test, feature = "sim"))]
#[doc(hidden)]
impl crate::sim::ScriptedEnsemble {
    forward!(say => annotate(&mut self, line: &str));
    forward!(has => has_znode(&self, id: i64, path: &str) -> bool);
    forward!(mute => block_outgoing_traffic(&mut self, id: i64));
    forward!(create => send_create_request(&mut self, id: i64, path: &str));
}

#[doc(hidden)]
impl crate::sim::FaultyDisk {
    forward!(crash => simulate_power_loss(&self, prng: &mut crate::prng::Prng));
    forward!(process_died => simulate_process_crash(&self));
    forward!(fail_sync_in => fail_after_n_fsyncs(&self, n: u64));
}
