//! Old method and constant names of the types in `event`.

use super::*;

#[doc(hidden)]
impl FaultKind {
    forward!(letter => id_prefix_letter(self) -> char);
}

#[doc(hidden)]
impl crate::event::LabEventKind {
    forward!(of_server => from_peer_event(event: zkd_proto::event::PeerEvent) -> Self);
}
