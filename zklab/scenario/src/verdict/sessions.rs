//! The model of a session, and the three statements that it must satisfy:
//!
//! 1. A session does not end while its client is heard in time, by any kind of request.
//! 2. A silent session ends within the time that the configuration allows, and its lock goes with it.
//! 3. A client whose session has ended is no longer answered after that time.
//!
//! The lab never sees the moment at which a leader ends a session. It knows a time at which the
//! session was still alive, and one by which it had ended, and reports only what holds for every
//! moment between the two. The bounds are those of Apache ZooKeeper.

use std::collections::{BTreeMap, HashMap};
use std::ops::Range;

use zklab_base::event::{HexZxid, LabEvent};
use zklab_base::id::NodeId;
use zklab_base::time_text::format_offset;
use zklab_ensemble::load::LeftoverEphemeral;
use zklab_ensemble::load::monitors::LOCKS_PATH;
use zklab_ensemble::load::session_log::{ClientRole, Contact, SessionLog, SessionRecord};
use zklab_ensemble::node::EffectiveConfig;

use super::allowance::session_config;
use super::leadership::Leadership;
use super::links::LinkDemand;
use super::missed;
use super::outages::OutageRules;
use crate::artifacts::facts::RunFacts;
use crate::spec::expect::ExpectationResult;

/// Name of the expectation that a violation misses.
const EXPECTATION: &str = "expiry";

/// A session with what the ensemble showed of it. Times are in microseconds.
#[derive(Debug)]
pub(super) struct SessionLife<'a> {
    pub(super) record: &'a SessionRecord,
    /// The last time at which the session certainly existed.
    pub(super) alive_us: u64,
    /// The first time at which a server had deleted the session's lock.
    pub(super) released_us: Option<u64>,
    /// The zxid of the listing that showed the release.
    released_zxid: Option<HexZxid>,
    /// The first listing that had the lock although its server had applied the release.
    relisting: Option<Contact>,
    /// The first listing that had the lock although statement 2 demanded its release.
    pub(super) late_listing: Option<Contact>,
}

impl<'a> SessionLife<'a> {
    pub(super) fn new(record: &'a SessionRecord, alive_us: u64) -> Self {
        Self {
            record,
            alive_us,
            released_us: None,
            released_zxid: None,
            relisting: None,
            late_listing: None,
        }
    }

    /// Returns since when the client has sent nothing. It leaves a session that is reported as expired.
    fn silent_us(&self) -> Option<u64> {
        self.record.silent_us.or(self.record.expired_us)
    }
}

/// The three statements, for the settings and the faults of one run.
pub(super) struct SessionModel<'a> {
    rules: &'a OutageRules,
    leadership: Leadership,
    config: EffectiveConfig,
    /// Time for the leader to learn of a request. It asks its followers twice per tick, and these ask
    /// their observers.
    report_us: u64,
}

impl<'a> SessionModel<'a> {
    pub(super) fn new(facts: &RunFacts, events: &[LabEvent], rules: &'a OutageRules) -> Self {
        let config = session_config(facts);
        let delay_us = LinkDemand::of_run(facts).longest_sound_delay_us(&facts.lab.links);
        Self {
            rules,
            leadership: Leadership::new(&rules.periods, events, config.sync_limit_us),
            report_us: config.tick_us + 2 * delay_us,
            config,
        }
    }

    /// Returns the sessions of a log, with what the listings of the locks show of each.
    pub(super) fn lives<'l>(&self, log: &'l SessionLog) -> Vec<SessionLife<'l>> {
        let mut lives = Vec::new();
        let mut index_by_id = HashMap::new();
        let mut unreleased = BTreeMap::new();
        for (index, record) in log.sessions.iter().enumerate() {
            // The leader validates the session of every write.
            let last_write = record
                .contacts
                .last()
                .filter(|_| record.role == ClientRole::Writer);
            lives.push(SessionLife::new(
                record,
                last_write.map_or(0, |write| write.sent_us),
            ));
            index_by_id.insert(record.id, index);
            unreleased.extend(record.lock_zxid.map(|zxid| (zxid, index)));
        }

        let contacts = log.sessions.iter().flat_map(|session| &session.contacts);
        let listings = contacts.filter_map(|read| Some((read, log.listings.get(read.listing?)?)));
        let mut listings = Vec::from_iter(listings);
        listings.sort_by_key(|(read, _)| read.answered_us);

        for (read, listing) in listings {
            // Any server returns only committed data, so a missing lock has been released.
            let is_missing = |index: usize| !listing.holders.contains(&log.sessions[index].id);
            for (_, index) in unreleased.extract_if(..=listing.zxid, |_, index| is_missing(*index))
            {
                lives[index].released_us = Some(read.answered_us);
                lives[index].released_zxid = Some(listing.zxid);
            }

            let was_in_touch = self
                .leadership
                .was_in_touch(read.node, &(read.sent_us..read.answered_us));
            for index in listing.holders.iter().filter_map(|id| index_by_id.get(id)) {
                let life = &mut lives[*index];
                if life.released_zxid.is_some_and(|zxid| zxid <= listing.zxid) {
                    life.relisting.get_or_insert(*read);
                }

                // A listed lock may be stale, unless the server was in touch.
                if !was_in_touch {
                    continue;
                }
                life.alive_us = life.alive_us.max(read.sent_us);
                if life.late_listing.is_none()
                    && let Some(silent_us) = life.silent_us()
                    && self
                        .is_release_late(&(silent_us..read.sent_us), self.timeout_us(life.record))
                {
                    life.late_listing = Some(*read);
                }
            }
        }
        lives
    }

    /// Returns the first violation of any statement.
    pub(super) fn first_violation(&self, lives: &[SessionLife<'_>]) -> Option<ExpectationResult> {
        let statements = [Self::ends_early, Self::ends_late, Self::is_answered_late];
        statements
            .into_iter()
            .find_map(|statement| lives.iter().find_map(|life| statement(self, life)))
    }

    /// Returns true if a lock has outlived its silent holder's timeout at `now_us`, and a longer run
    /// would show whether it is released in time.
    pub(super) fn is_release_pending(&self, life: &SessionLife<'_>, now_us: u64) -> bool {
        let Some(silent_us) = life.silent_us() else {
            return false;
        };
        life.record.lock_zxid.is_some()
            && life.released_us.is_none()
            && now_us > silent_us + self.timeout_us(life.record)
            && self.leadership.ends_in_touch()
    }

    /// Statement 1.
    fn ends_early(&self, life: &SessionLife<'_>) -> Option<ExpectationResult> {
        let record = life.record;

        // A leader that has been replaced rejects sessions that its successor keeps.
        let reported_us = record.expired_us.filter(|at_us| {
            let before = at_us.saturating_sub(self.config.sync_limit_us)..*at_us;
            !self.leadership.had_doubtful_leader(&before)
        });
        let ended_us = reported_us.into_iter().chain(life.released_us).min()?;

        // A request renews the session if the leader learns of it while the session certainly exists.
        let mut heard_us = record.opened_us;
        for contact in &record.contacts {
            let reported = contact.sent_us..contact.answered_us + self.report_us;
            let alive_us = life
                .alive_us
                .max(heard_us + record.granted_us)
                .min(ended_us);
            let deadline_us = alive_us.min(contact.sent_us + record.granted_us);
            let lost_us = self.rules.lost_us(&(contact.sent_us..deadline_us));
            if reported.end + lost_us < deadline_us
                && self
                    .leadership
                    .was_in_touch(contact.node, &(reported.start..reported.end + lost_us))
            {
                heard_us = heard_us.max(contact.sent_us);
            }
        }
        if ended_us >= heard_us + record.granted_us {
            return None;
        }

        let client = describe_client(record.role);
        let harm = match life.released_us {
            Some(_) => format!("took the lock {} from {client}", lock_path(record)),
            None => format!("ended the session {} of {client}", record.id),
        };
        let got = format!(
            "{harm} at {}, only {} ms after the ensemble had heard from it",
            format_offset(ended_us),
            ended_us.saturating_sub(heard_us) / 1000
        );
        let wanted = format!("none within its timeout of {} ms", record.granted_us / 1000);
        Some(missed(EXPECTATION, got, wanted))
    }

    /// Statement 2.
    fn ends_late(&self, life: &SessionLife<'_>) -> Option<ExpectationResult> {
        if let Some(listing) = life.relisting {
            let got = format!(
                "released the lock {} at {}, but {} still listed it at {}, although it had caught up",
                lock_path(life.record),
                format_offset(life.released_us?),
                describe_server(listing.node),
                format_offset(listing.answered_us)
            );
            let wanted = "a release on every server".to_owned();
            return Some(missed(EXPECTATION, got, wanted));
        }

        let listing = life.late_listing?;
        let got = format!(
            "had not deleted the ephemeral {} on {} at {}, so {} kept its lock after {} of silence",
            lock_path(life.record),
            describe_server(listing.node),
            format_offset(listing.sent_us),
            describe_client(life.record.role),
            format_offset(listing.sent_us - life.silent_us()?)
        );
        let wanted = format!(
            "a release within the {} that a timeout of {} allows each leader",
            format_offset(self.release_limit_us(self.timeout_us(life.record))),
            format_offset(self.timeout_us(life.record))
        );
        Some(missed(EXPECTATION, got, wanted))
    }

    /// Statement 2 for the workload's sessions, whose clients have all left before the final read.
    pub(super) fn find_late_ephemeral(
        &self,
        facts: &RunFacts,
        origin_us: u64,
    ) -> Option<ExpectationResult> {
        let LeftoverEphemeral { path, during_us } = facts.load_summary()?.leftover.as_ref()?;
        let silent =
            during_us.start.saturating_sub(origin_us)..during_us.end.saturating_sub(origin_us);
        let timeout_us = self
            .config
            .session_timeout_us(facts.setup.session_timeout_us);
        let was_in_touch = self
            .leadership
            .was_in_touch(None, &(silent.end..silent.end));
        if !was_in_touch || !self.is_release_late(&silent, timeout_us) {
            return None;
        }

        let length = format_offset(silent.end - silent.start);
        let got =
            format!("had not removed the ephemeral {path} {length} after its client had left");
        let wanted = format!(
            "a removal within {}",
            format_offset(self.release_limit_us(timeout_us))
        );
        Some(missed(EXPECTATION, got, wanted))
    }

    /// Returns true if a session with this timeout had to end while its client was `silent`.
    fn is_release_late(&self, silent: &Range<u64>, timeout_us: u64) -> bool {
        // A new leader starts every timeout again, and a server that returns can report an old request.
        let start_us = silent.start.max(self.leadership.last_join_us(silent.end));
        self.exceeds(&(start_us..silent.end), self.release_limit_us(timeout_us))
    }

    /// Returns the timeout, the time to report the last request, the two ticks by which a leader may
    /// round up and extend it, and the time by which a follower may lag.
    fn release_limit_us(&self, timeout_us: u64) -> u64 {
        timeout_us + self.report_us + 2 * self.config.tick_us + self.config.sync_limit_us
    }

    /// Returns the granted timeout, or the configured one if a server has granted more.
    fn timeout_us(&self, record: &SessionRecord) -> u64 {
        record
            .granted_us
            .min(self.config.session_timeout_us(record.requested_us))
    }

    /// Statement 3. A server that is cut off notices that after `syncLimit`, at its next tick.
    pub(super) fn is_answered_late(&self, life: &SessionLife<'_>) -> Option<ExpectationResult> {
        let record = life.record;
        life.released_us.or(record.expired_us)?;
        let config = &self.config;
        let limit_us = config.sync_limit_us + 2 * config.tick_us + config.unleased_gap_us;

        let (late, ended_us) = record.contacts.iter().rev().find_map(|contact| {
            // Without a lock to show its end, a session times out once its server is cut off.
            let period = self.rules.period_at(contact.sent_us);
            let healthy = &period.health.healthy;
            let is_cut_off = contact.node.is_some_and(|node| !healthy.contains(&node));
            let timeout_us = is_cut_off.then_some(period.during.start + record.granted_us);
            let ended_us = life.released_us.or(timeout_us)?;

            // A degraded server can lag without limit, and a paused one does not notice the time.
            let is_late = !healthy.is_empty()
                && period.health.degraded.is_empty()
                && period.during.contains(&contact.answered_us)
                && self.exceeds(
                    &(ended_us.max(period.during.start)..contact.sent_us),
                    limit_us,
                );
            is_late.then_some((contact, ended_us))
        })?;

        let end = match life.released_us {
            Some(_) => format!("released the lock {}", lock_path(record)),
            None => format!("was due for the session {}", record.id),
        };
        let got = format!(
            "{end} at {}, but {} still answered {} as its owner {} later",
            format_offset(ended_us),
            describe_server(late.node),
            describe_client(record.role),
            format_offset(late.sent_us - ended_us)
        );
        let wanted = format!("a closed connection within {}", format_offset(limit_us));
        Some(missed(EXPECTATION, got, wanted))
    }

    /// Returns true if `during` is longer than the limit, without the time that the host took.
    fn exceeds(&self, during: &Range<u64>, limit_us: u64) -> bool {
        let length_us = during.end.saturating_sub(during.start);
        length_us > limit_us && length_us - self.rules.lost_us(during) > limit_us
    }
}

/// The last part of statement 2: for a client that waits, a lock is gone only once it is notified.
pub(super) fn first_missed_event(log: &SessionLog) -> Option<ExpectationResult> {
    let (holder, node) = log.missed_events.first()?;
    let got = format!(
        "released the lock {LOCKS_PATH}/{:x}, but {node} did not notify the client that waited for it",
        holder.0
    );
    Some(missed(EXPECTATION, got, "a watch event".to_owned()))
}

fn lock_path(record: &SessionRecord) -> String {
    format!("{LOCKS_PATH}/{:x}", record.id.0)
}

fn describe_server(node: Option<NodeId>) -> String {
    node.map_or_else(|| "a server".to_owned(), |node| node.to_string())
}

/// Names a client by its purpose, with an article.
pub(super) fn describe_client(role: ClientRole) -> &'static str {
    match role {
        ClientRole::Workload => "a client of the workload",
        ClientRole::Canary => "a canary",
        ClientRole::Writer => "the lab's writer",
        ClientRole::IdleHolder => "an idle client",
        ClientRole::ReadingHolder => "a client that only reads",
        ClientRole::CrashedHolder => "a crashed client",
        ClientRole::PausedHolder => "a paused client",
    }
}
