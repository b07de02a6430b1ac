//! Old method and constant names of the types in `tree`.

use super::*;

#[doc(hidden)]
impl NodeDecoder {
    forward!(unpack => decode(
        &mut self, input: &[u8], out: &mut DecodedNodes
    ) -> Result<LoadProgress, DecodeError>);
}

#[doc(hidden)]
impl SnapshotCursor {
    forward!(is_of => belongs_to(&self, tree: &DataTree) -> bool);
}

#[doc(hidden)]
impl SnapshotLoader {
    forward!(into_part => into_partial_tree(self) -> Option<DataTree>);
    forward!(split => split_off_decoder(&mut self) -> Option<NodeDecoder>);
    forward!(add => insert_decoded(&mut self, decoded: &DecodedNodes) -> Result<(), DecodeError>);
    forward!(join => rejoin_decoder(&mut self, decoder: NodeDecoder) -> Result<(), DecodeError>);
}

#[doc(hidden)]
impl crate::tree::EphemeralKind {
    forward!(owner => to_stored_owner(self) -> i64);
}
