//! The two lines that sum up an account: one for the ensemble, and one for its clients.

use zklab_base::event::NOTABLE_WAIT_US;
use zklab_base::time_text::format_duration;

use crate::model::{Account, length_us};
use crate::text::{format_count, so_far};

impl Account {
    /// Returns the line of the ensemble and the line of its clients.
    pub fn summary(&self) -> [String; 2] {
        [self.describe_ensemble(), self.describe_clients()]
    }

    /// Returns the length of each outage, in time order.
    pub fn outage_lengths_us(&self) -> Vec<u64> {
        let outages = self.outages().map(|outage| outage.during(self.end_us));
        outages.map(|outage| length_us(&outage)).collect()
    }

    /// Describes the elections and the outages, such as `1 election, epoch 1 → 2; no quorum for 14 ms`.
    fn describe_ensemble(&self) -> String {
        let elections = self.elections();
        let count = format_count(elections.len() as u64, "election");
        let mut parts = vec![match (&self.first_leader, elections.last()) {
            (_, None) => "no election".to_owned(),
            (None, Some(last)) => format!("{count}, epoch {}", last.epoch),
            (Some(first), Some(last)) => format!("{count}, epoch {} → {}", first.epoch, last.epoch),
        }];

        let lengths_us = self.outage_lengths_us();
        let total = format_duration(lengths_us.iter().sum());
        let so_far = so_far(self.outages().any(|outage| outage.to_us.is_none()));
        parts.push(match lengths_us.len() {
            0 => "no loss of the quorum".to_owned(),
            1 => format!("no quorum for {total}{so_far}"),
            count => format!("no quorum {count} times, {total} in all{so_far}"),
        });

        if (elections.iter()).any(|election| election.lost_history.is_some()) {
            parts.push("history was lost".to_owned());
        }
        parts.join("; ")
    }

    /// Describes whether the elections have lost committed writes, if there were any elections. The
    /// lab does not see every commit, so it cannot rule a loss out.
    pub fn describe_history(&self) -> Option<String> {
        let elections = self.elections();
        let losing = elections
            .iter()
            .filter(|election| election.lost_history.is_some());
        match losing.count() as u64 {
            _ if elections.is_empty() => None,
            0 => Some("no election was seen to lose a committed write".to_owned()),
            count => Some(format!(
                "{} lost committed writes",
                format_count(count, "election")
            )),
        }
    }

    /// Describes the waits and the lost sessions, such as `clients waited up to 925 ms; no session lost`.
    pub fn describe_clients(&self) -> String {
        if !self.has_measured_clients() {
            let why = match self.unmeasured.as_slice() {
                [] if self.has_waits && !self.has_workload => "no client has connected".to_owned(),
                [] => "no wait of a client was recorded".to_owned(),
                reasons => reasons.join("; "),
            };
            let pause = self.describe_write_pause().filter(|_| !self.has_waits);
            return Vec::from_iter([why].into_iter().chain(pause)).join("; ");
        }

        let notable = format_duration(NOTABLE_WAIT_US);
        let waits = match self.describe_longest_wait() {
            Some(longest) => format!("clients waited {longest}"),
            None if self.may_hide_waits() => format!("no wait of {notable} was observed"),
            None => format!("no client waited {notable} or more"),
        };
        let sessions = self.lost_session_count().map(|count| match count {
            0 if self.has_waits => "no session lost".to_owned(),
            0 => "no lost session was observed".to_owned(),
            _ if self.has_waits => format!("{} lost", format_count(count as u64, "session")),
            _ => format!("at least {} lost", format_count(count as u64, "session")),
        });
        Vec::from_iter([waits].into_iter().chain(sessions)).join("; ")
    }

    /// Returns true if the lab has timed at least one client.
    pub fn has_measured_clients(&self) -> bool {
        !self.clients.is_empty() || self.longest_wait().is_some()
    }

    /// Returns the number of lost sessions, unless the lab has followed no session.
    pub fn lost_session_count(&self) -> Option<usize> {
        (!self.clients.is_empty()).then_some(self.lost_sessions.len())
    }

    /// Describes the longest wait, such as `up to 925 ms` or `at least 4 s so far`, if one was notable.
    pub fn describe_longest_wait(&self) -> Option<String> {
        let longest = self.longest_wait()?;
        let bound = if self.may_hide_waits() {
            "at least"
        } else {
            "up to"
        };
        let so_far = so_far(self.pending_waits.contains(longest));
        Some(format!(
            "{bound} {}{so_far}",
            format_duration(longest.length_us())
        ))
    }

    /// Returns true if a client may have waited for longer than the lab saw. The lab does not see the
    /// attempts at a closed port, so an outage that is much longer than every wait suggests such clients.
    fn may_hide_waits(&self) -> bool {
        let wait_us = self
            .longest_wait()
            .map_or(NOTABLE_WAIT_US, |wait| wait.length_us());
        let outage_us = self.outage_lengths_us().into_iter().fold(0, u64::max);
        self.is_wait_lower_bound() || wait_us < outage_us / 2
    }

    /// Describes the longest write pause, if the lab's own clients have written.
    pub fn describe_write_pause(&self) -> Option<String> {
        let length = format_duration(length_us(self.longest_write_pause_us.as_ref()?));
        Some(format!(
            "longest write pause {length}{}",
            so_far(self.is_write_pending)
        ))
    }

    /// Describes the time without writes that `quorum_regained_within` reads, if no outage explains it.
    pub fn describe_unexplained_pause(&self) -> Option<String> {
        let length = format_duration(length_us(self.unexplained_pause_us.as_ref()?));
        Some(format!(
            "no write for {length} while a majority was connected"
        ))
    }
}
