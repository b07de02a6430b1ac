//! Old method and constant names of the types in `check`.

use super::*;

#[doc(hidden)]
impl TreeCopy {
    forward!(is_still => was_unchanged_during_read(&self) -> bool);
    forward!(differs => first_difference(&self, other: &Self) -> Option<(String, Difference)>);
}
