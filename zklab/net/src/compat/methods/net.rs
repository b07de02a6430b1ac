//! Old method and constant names of the types in `net`.

use super::*;

#[doc(hidden)]
impl CaptureReceiver {
    forward!(async filled => wait_for_packets(&self));
}

#[doc(hidden)]
impl Emulator {
    forward!(listen => start_dissector(
        &self, sink: impl FnMut(&[Observation]) + Send + 'static
    ) -> Result<(), LabError>);
    forward!(listens => has_dissector(&self) -> bool);
    forward!(let_go => remove_rule(&self, rule: u32) -> Receiver<u64>);
    forward!(withhold => add_withhold_rule(
        &self, rule: crate::net::dissect::MessageRule
    ) -> Receiver<u64>);
    forward!(change => change_links(&self, change: impl FnOnce(&mut LinkMatrix)) -> Receiver<u64>);
}

#[doc(hidden)]
impl LinkFaults {
    forward!(needs_real_packets => has_per_packet_faults(&self) -> bool);
    forward!(is_clean => is_fault_free(&self) -> bool);
}

#[doc(hidden)]
impl LinkMatrix {
    forward!(number => link_number(&self, from: usize, to: usize) -> usize);
    forward!(needs_real_packets => must_disable_offload(&self, from: usize) -> bool);
    forward!(clean => fault_free(count: usize) -> Self);
}

#[doc(hidden)]
impl MessageType {
    forward!(is_of_broadcast => is_broadcast_phase_message(self) -> bool);
}

#[doc(hidden)]
impl NamespacedNetwork {
    forward!(publish => forward_ports(&mut self, wanted: Option<u16>) -> Result<(), LabError>);
}

#[doc(hidden)]
impl NetKind {
    forward!(choices => backends_to_try(self) -> &'static [Self]);
}

#[doc(hidden)]
impl Observation {
    forward!(name => message_type(&self) -> Option<MessageType>);
}

#[doc(hidden)]
impl crate::net::Loopback {
    forward!(number => lab_number(&self) -> u8);
}

#[doc(hidden)]
impl crate::net::pcapng::PcapngWriter {
    forward!(end => finish_with_statistics(&mut self, at_us: u64, out: &mut Vec<u8>));
}
