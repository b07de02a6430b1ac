//! Starts the monitors of a case, and waits while the verdict's rules need more time to decide.

use std::time::Duration;

use tokio::time::sleep;
use zklab_ensemble::load::OpMix;
use zklab_ensemble::load::monitors::{MonitorConfig, Monitors};

use super::Executor;
use crate::artifacts::facts::{RunFacts, WriterObstacle};
use crate::spec::checks;
use crate::spec::limit_table::{LIMITS, WriterEffect};
use crate::verdict::allowance::{
    limiting_setting, session_config, setting_that_limits_own_clients,
};
use crate::verdict::availability::{PauseState, classify_pause, is_release_pending};

/// Interval between two questions to the verdict's rules.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// Session timeout of a lock holder, in ticks. A short one ends within a short run, and this one
/// leaves time to report each ping to the leader.
const HOLDER_TIMEOUT_TICKS: u64 = 5;
/// Shortest session timeout that a lock holder requests, which limits the rate of its requests.
const HOLDER_TIMEOUT_MIN: Duration = Duration::from_secs(1);
/// Time after which a pause stays undecided because the host never lets the servers run.
const PAUSE_WAIT_MAX_US: u64 = 600_000_000;

impl Executor {
    /// Starts the writers and the lock holders, as far as they leave the scenario as it is. The relay's
    /// faults count requests, so with `shares_request_faults` a writer would use them up.
    pub(crate) async fn start_monitors(&mut self, shares_request_faults: bool) {
        let mut facts = self.current_facts().await;
        let obstacle = self.writer_obstacle(shares_request_faults);
        facts.setup.has_writers = obstacle.is_none();
        facts.setup.has_holders = facts.setup.has_exclusive_lab()
            && self.plan.check.is_on(checks::AVAILABILITY)
            && !facts.configs().any(|config| config.has_local_sessions);

        // Under a limit on connections, the user's clients come first, and then the writers.
        facts.setup.holder_obstacle = limiting_setting(&facts).map(str::to_owned);
        facts.setup.has_holders &= facts.setup.holder_obstacle.is_none();
        let setting = setting_that_limits_own_clients(&facts);
        let setting = setting.map(|key| WriterObstacle::Setting(key.to_owned()));
        facts.setup.writer_obstacle = obstacle.or(setting);
        facts.setup.has_writers = facts.setup.writer_obstacle.is_none();

        let writer_timeout = Duration::from_micros(self.plan.session_timeout_us);
        let config = MonitorConfig {
            servers: self.addresses.clone(),
            login: self.lab.login(),
            writer_timeout: facts.setup.has_writers.then_some(writer_timeout),
            holder_timeout: facts.setup.has_holders.then(|| holder_timeout(&facts)),
        };
        self.records().facts.setup = facts.setup;
        self.monitors = Some(Monitors::start(config, &self.load, &self.sessions).await);
    }

    /// Returns why the scenario itself leaves no room for writers, if it does not.
    fn writer_obstacle(&self, shares_request_faults: bool) -> Option<WriterObstacle> {
        let has_limit = |effect| {
            let mut limits = LIMITS.iter().filter(|limit| limit.writers == effect);
            limits.any(|limit| limit.is_set(&self.limits))
        };
        let limits_only_latency =
            has_limit(WriterEffect::Distorts) && !has_limit(WriterEffect::Measures);

        if !OpMix::parse(&self.plan.mix).is_ok_and(|mix| mix.has_writes()) {
            Some(WriterObstacle::ReadOnlyMix)
        } else if limits_only_latency {
            Some(WriterObstacle::LatencyLimit)
        } else {
            shares_request_faults.then_some(WriterObstacle::SharedRelay)
        }
    }

    /// Returns true if a healthy majority has not written for longer than a failover, and may still
    /// do so in time. A wait must not end then, because the next step could hide the outage.
    pub(super) async fn is_outage_undecided(&self) -> bool {
        let Some(monitors) = &self.monitors else {
            return false;
        };
        let is_watched = self.records().facts.setup.has_writers
            && self.plan.check.is_on(checks::AVAILABILITY)
            && !self.load.is_stopped();
        if !is_watched || self.records().have_writes_failed {
            return false;
        }

        let since_us = self.lab.to_timeline_us(monitors.last_ack_us());
        let pause_us = self.lab.timeline_now_us() - since_us;
        if !(self.allowed().failover_us..PAUSE_WAIT_MAX_US).contains(&pause_us) {
            return false;
        }

        let facts = self.current_facts().await;
        let state = self
            .lab
            .events
            .with(|events| classify_pause(&facts, events, since_us));
        self.records().have_writes_failed |= state == PauseState::TooLong;
        state == PauseState::Undecided
    }

    /// Waits until the writes resume, or until it is certain that they should have.
    pub(super) async fn decide_outage(&self) {
        while self.is_outage_undecided().await {
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Waits until each lock that has outlived its timeout is released, or certainly late.
    pub(super) async fn decide_releases(&self) {
        let begin_us = self.lab.timeline_now_us();
        let timeout = Duration::from_micros(self.allowed().outage_us);
        let mut reader = None;
        loop {
            let facts = self.current_facts().await;
            if !self
                .lab
                .events
                .with(|events| is_release_pending(&facts, events))
            {
                return;
            }
            if self.has_timed_out(begin_us, timeout) {
                self.records().facts.has_release_timed_out = true;
                return;
            }

            if let Some(monitors) = &self.monitors {
                reader.get_or_insert_with(|| monitors.start_reader(holder_timeout(&facts)));
            }
            sleep(POLL_INTERVAL).await;
        }
    }
}

fn holder_timeout(facts: &RunFacts) -> Duration {
    let ticks = Duration::from_micros(session_config(facts).tick_us * HOLDER_TIMEOUT_TICKS);
    ticks.max(HOLDER_TIMEOUT_MIN)
}
