//! Old method and constant names of the types in `sim`.

use super::*;

#[doc(hidden)]
impl crate::sim::ScriptedEnsemble {
    forward!(say => annotate(&mut self, line: &str));
    forward!(has => has_znode(&self, id: i64, path: &str) -> bool);
    forward!(mute => block_outgoing_traffic(&mut self, id: i64));
    forward!(create => send_create_request(&mut self, id: i64, path: &str));
}
