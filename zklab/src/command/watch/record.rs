//! Saves the actions of an interactive session as a scenario, so that they can be repeated as a
//! test.

use super::screen::Screen;
use crate::failure::Failure;

/// Returns a scenario (TOML) with all actions that succeeded.
///
/// # Errors
/// Fails if there are none.
pub(super) fn scenario(screen: &Screen) -> Result<String, Failure> {
    let deeds = screen.deeds();
    let Some(first) = deeds.first() else {
        return Err(Failure::usage("no actions to save yet"));
    };
    let name = toml::Value::String(format!("recorded in lab {}", screen.lab()));
    let (voters, observers) = screen.members();
    let mut text = format!(
        "# Recorded with `zklab watch`. `zklab run` repeats these steps under a workload.\n\
         name = {name}\n\
         lab  = {{ nodes = {voters}, observers = {observers} }}\n\
         load = {{ clients = 8, rate = 1000 }}\n\
         step = [\n"
    );
    for deed in &deeds {
        let at_ms = deed.at_us.saturating_sub(first.at_us) / 1000 + 500;
        let words = toml::Value::String(deed.words.clone());
        text.push_str(&format!("  {{ at = \"{at_ms}ms\", do = {words} }},\n"));
    }
    text.push_str("]\n");
    Ok(text)
}
