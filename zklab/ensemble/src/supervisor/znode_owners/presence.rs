//! Records when each application had a session, and when it was queued for a lock. Does no I/O.
//!
//! A process that has started may need a long time to take part again. These two facts show that it
//! does, whatever its client library.

use std::collections::{BTreeMap, BTreeSet, HashMap};

use zklab_net::relay::HexSessionId;

use super::table::Update;
use crate::supervisor::command_log::AppPresence;

/// Number of ended periods at which the shorter half is discarded.
const ENDED_MAX: usize = 10_000;
/// Time for which the lab tries to find the application of a new session, in microseconds.
const IDENTIFY_TIMEOUT_US: u64 = 10_000_000;

#[derive(Debug)]
struct OpenSession {
    app: Option<String>,
    opened_us: u64,
    /// The session's sequential ephemerals, each with the time of its creation.
    znodes: BTreeMap<String, u64>,
}

/// Log of the applications' sessions. Times are in microseconds since the start of the lab.
#[derive(Debug, Default)]
pub(super) struct PresenceLog {
    sessions: HashMap<HexSessionId, OpenSession>,
    /// The session of each sequential ephemeral.
    owners: HashMap<String, HexSessionId>,
    ended: Vec<AppPresence>,
    /// The times at which each application has exited, in order.
    exits_us: HashMap<String, Vec<u64>>,
}

impl OpenSession {
    /// Returns the period of the session and those of its znodes, if it is an application's.
    fn periods(&self, until_us: Option<u64>) -> Vec<AppPresence> {
        let znodes = self.znodes.iter().map(|(znode, us)| (Some(znode), *us));
        let all = [(None, self.opened_us)].into_iter().chain(znodes);
        Vec::from_iter(all.filter_map(|(znode, from_us)| self.period(znode, from_us, until_us)))
    }

    fn period(
        &self,
        znode: Option<&String>,
        from_us: u64,
        until_us: Option<u64>,
    ) -> Option<AppPresence> {
        Some(AppPresence {
            app: self.app.clone()?,
            znode: znode.cloned(),
            from_us,
            until_us,
        })
    }
}

impl PresenceLog {
    pub(super) fn apply(&mut self, at_us: u64, update: &Update) {
        match update {
            Update::OpenSession(id) => _ = self.session(at_us, *id),
            Update::Create {
                znode,
                session,
                is_sequential,
            } => {
                let znodes = &mut self.session(at_us, *session).znodes;
                if *is_sequential {
                    znodes.entry(znode.clone()).or_insert(at_us);
                    self.owners.insert(znode.clone(), *session);
                }
            }
            Update::Delete(znode) => {
                let owner = self.owners.remove(znode);
                if let Some(session) = owner.and_then(|id| self.sessions.get_mut(&id))
                    && let Some(from_us) = session.znodes.remove(znode)
                {
                    self.ended
                        .extend(session.period(Some(znode), from_us, Some(at_us)));
                }
            }
            Update::EndSession(id) => {
                if let Some(session) = self.sessions.remove(id) {
                    self.ended.extend(session.periods(Some(at_us)));
                    for znode in session.znodes.keys() {
                        self.owners.remove(znode);
                    }
                }
            }
            Update::Exit(app) => self.exits_us.entry(app.clone()).or_default().push(at_us),
        }

        if self.ended.len() >= ENDED_MAX {
            let length_us = |period: &AppPresence| period.until_us.map(|us| us - period.from_us);
            self.ended.sort_by_key(length_us);
            self.ended.drain(..ENDED_MAX / 2);
        }
    }

    fn session(&mut self, at_us: u64, id: HexSessionId) -> &mut OpenSession {
        self.sessions.entry(id).or_insert_with(|| OpenSession {
            app: None,
            opened_us: at_us,
            znodes: BTreeMap::new(),
        })
    }

    /// Returns the sessions without a known application that were recent at `at_us`.
    pub(super) fn unidentified(&self, at_us: u64) -> BTreeSet<HexSessionId> {
        let sessions = self.sessions.iter().filter(|(_, session)| {
            session.app.is_none() && at_us < session.opened_us + IDENTIFY_TIMEOUT_US
        });
        sessions.map(|(id, _)| *id).collect()
    }

    /// Records the application of an open session.
    pub(super) fn identify(&mut self, id: HexSessionId, app: Option<&String>) {
        if let Some(session) = self.sessions.get_mut(&id).filter(|_| app.is_some()) {
            session.app = app.cloned();
        }
    }

    /// Returns all periods. An exit ends a period, although the session lasts until it expires.
    pub(super) fn periods(&self) -> Vec<AppPresence> {
        let mut periods = self.ended.clone();
        periods.extend(
            self.sessions
                .values()
                .flat_map(|session| session.periods(None)),
        );

        for period in &mut periods {
            let mut exits_us = self.exits_us.get(&period.app).into_iter().flatten();
            let exit_us = exits_us.find(|us| **us >= period.from_us);
            period.until_us = period.until_us.iter().chain(exit_us).min().copied();
        }
        periods
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn queue(session: i64, znode: &str) -> Update {
        Update::Create {
            znode: znode.to_owned(),
            session: HexSessionId(session),
            is_sequential: true,
        }
    }

    #[test]
    fn application_is_absent_from_its_exit_until_its_next_session() {
        let [old, new] = [1, 2].map(HexSessionId);
        let updates = [
            Update::OpenSession(old),
            queue(1, "/l/1"),
            Update::Exit("a".to_owned()),
            Update::OpenSession(HexSessionId(9)),
            Update::OpenSession(new),
            queue(2, "/l/2"),
            Update::EndSession(old),
            Update::Delete("/l/2".to_owned()),
            Update::EndSession(new),
        ];
        // For each time, the number of the session and the znode that are present.
        let expected = [1, 2, 0, 0, 1, 2, 2, 1, 0];

        let mut log = PresenceLog::default();
        for (now_us, update) in (0..).zip(&updates) {
            log.apply(now_us, update);
            for id in [old, new] {
                log.identify(id, Some(&"a".to_owned()));
            }

            let periods = log.periods();
            for (t_us, count) in (0..=now_us).zip(expected) {
                let present = periods.iter().filter(|period| period.contains(t_us));
                assert_eq!(present.count(), count, "at {t_us} of {now_us}");
            }
        }
        assert_eq!(log.unidentified(IDENTIFY_TIMEOUT_US + 2).len(), 1);
        assert_eq!(log.unidentified(IDENTIFY_TIMEOUT_US + 3).len(), 0);
    }

    #[test]
    fn many_short_locks_do_not_displace_a_long_one() {
        let mut log = PresenceLog::default();
        log.apply(0, &queue(1, "/long"));
        log.identify(HexSessionId(1), Some(&"a".to_owned()));
        log.apply(50, &Update::Delete("/long".to_owned()));
        for t_us in 50..50 + 2 * ENDED_MAX as u64 {
            log.apply(t_us, &queue(1, "/short"));
            log.apply(t_us + 1, &Update::Delete("/short".to_owned()));
        }

        let periods = log.periods();
        assert!(periods.len() <= ENDED_MAX);
        assert!(periods.iter().any(|period| period.is_queued_for("/long")));
    }
}
