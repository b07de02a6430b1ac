//! Old method and constant names of the types in `jute`.

use super::*;

#[doc(hidden)]
impl<'a> crate::jute::Reader<'a> {
    forward!(finish => ensure_fully_read(&self) -> Result<(), DecodeError>);
}
