//! Converts a `kill-leader` step to the `kill` that it stands for.

use std::time::Duration;

use zklab_base::error::LabError;
use zklab_ensemble::fault::amount::Unit;
use zklab_ensemble::fault::step::parse_leader_kills;

use super::{REPEAT_MAX, WrittenAction};

/// Time after which a `kill-leader` step with `restart` or `times` restarts the node.
const LEADER_RESTART_DELAY: Duration = Duration::from_secs(1);

impl WrittenAction {
    /// Replaces `kill-leader` by a `kill`. Returns the number of kills and the pause between two in
    /// microseconds, if there are several.
    pub(crate) fn expand_kill_leader(&mut self) -> Result<Option<(u64, u64)>, LabError> {
        if self.verb() != "kill-leader" {
            return Ok(None);
        }

        let kills = parse_leader_kills(&self.0)?;
        let times = u64::from(kills.times);
        if !(1 + u64::from(kills.every.is_some())..=REPEAT_MAX).contains(&times) {
            return Err(LabError::usage(format!(
                "\"times\" must be between 1 and {}, and at least 2 with \"every\"",
                REPEAT_MAX
            )));
        }

        let micros = |time: Duration| u64::try_from(time.as_micros()).unwrap_or(u64::MAX);
        let mut action = match &kills.owner {
            Some(path) => format!("kill owner {path}"),
            None => "kill leader".to_owned(),
        };
        if let Some(mode) = kills.as_ {
            action += &format!(" as {mode}");
        }
        let default_delay = (kills.restart || times > 1).then_some(LEADER_RESTART_DELAY);
        if let Some(delay) = kills.restart_after.or(default_delay) {
            action += &format!(" restart-after {} wait", Unit::Time.render(micros(delay)));
        }

        self.0 = action;
        Ok((times > 1).then_some((times, kills.every.map_or(0, micros))))
    }
}
