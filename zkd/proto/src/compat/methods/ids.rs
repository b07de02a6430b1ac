//! Old method and constant names of the types in `ids`.

use super::*;

#[doc(hidden)]
impl Zxid {
    forward!(follows => is_valid_successor_of(self, previous: Self) -> bool);
}
