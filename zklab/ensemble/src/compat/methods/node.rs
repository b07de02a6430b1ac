//! Old method and constant names of the types in `node`.

use super::*;

#[doc(hidden)]
impl NodeSpec {
    forward!(votes => is_voter(&self) -> bool);
}

#[doc(hidden)]
impl ProcessHandle {
    forward!(is_left => is_group_alive(self) -> bool);
}

#[doc(hidden)]
impl Settings {
    forward!(judge => validate(&self) -> Result<Vec<String>, LabError>);
    forward!(leave_super_user => allows_lab_super_user(&self) -> bool);
}
