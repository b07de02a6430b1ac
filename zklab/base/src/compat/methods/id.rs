//! Old method and constant names of the types in `id`.

use super::*;

#[doc(hidden)]
impl NodeId {
    forward!(place => index(self) -> usize);
    forward!(at => from_index(place: usize) -> Self);
}
