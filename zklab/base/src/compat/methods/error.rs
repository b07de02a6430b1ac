//! Old method and constant names of the types in `error`.

use super::*;

#[doc(hidden)]
impl Exit {
    forward!(of => from_code(code: i32) -> Option<Self>);
}
