//! Keeps the elections of a waiting server out of the server log. Voters give up on a candidate that
//! does not lead after a second, and elect it again. The event feed has all attempts.

use std::collections::HashMap;

use zkd_proto::event::{PeerEvent, ServerState};

/// Time in µs after which a step of a failed attempt is logged again.
const REPEAT_INTERVAL_US: u64 = 60_000_000;

/// Filter that passes each distinct step of an attempt to find a leader once a minute.
#[derive(Debug, Default)]
pub(super) struct RepeatFilter {
    /// The steps since the server last served, each with the time at which it was logged.
    logged_at_us: HashMap<String, u64>,
    /// The repeated steps of the current attempt. They are logged if it gets any further.
    withheld: Vec<PeerEvent>,
}

impl RepeatFilter {
    /// Calls `log` with the events that are due because of `event`.
    pub(super) fn pass(&mut self, event: &PeerEvent, now_us: u64, mut log: impl FnMut(&PeerEvent)) {
        let step = match event {
            PeerEvent::State { .. } | PeerEvent::SteppedDown { .. } => format!("{event:?}"),
            PeerEvent::Elected { leader, .. } => format!("elected {leader}"),
            PeerEvent::Vote { .. } | PeerEvent::Listening { .. } => return log(event),
            _ => {
                if matches!(event, PeerEvent::Serving { .. }) {
                    self.logged_at_us.clear();
                }
                self.withheld.drain(..).for_each(|event| log(&event));
                return log(event);
            }
        };

        if let PeerEvent::State {
            state: ServerState::Looking,
            ..
        } = event
        {
            self.withheld.clear();
        }
        (self.logged_at_us).retain(|_, at_us| now_us - *at_us < REPEAT_INTERVAL_US);
        if self.logged_at_us.contains_key(&step) {
            return self.withheld.push(event.clone());
        }

        self.logged_at_us.insert(step, now_us);
        self.withheld.drain(..).for_each(|event| log(&event));
        log(event);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn state(state: ServerState) -> PeerEvent {
        let reason = String::new();
        PeerEvent::State { state, reason }
    }

    #[test]
    fn a_failed_attempt_is_logged_once_a_minute_and_the_successful_one_completely() {
        let attempt = [state(ServerState::Looking), state(ServerState::Following)];
        let mut filter = RepeatFilter::default();
        let mut logged = Vec::new();
        for second in 0..=61 {
            for event in &attempt {
                filter.pass(event, second * 1_000_000, |_| logged.push(second));
            }
        }
        assert_eq!(logged, [0, 0, 60, 60]);

        let success = PeerEvent::EpochEstablished { epoch: 2 };
        let mut last = Vec::new();
        filter.pass(&success, 61_000_000, |event| last.push(event.clone()));
        assert_eq!(last, [&attempt[..], &[success]].concat());
    }
}
