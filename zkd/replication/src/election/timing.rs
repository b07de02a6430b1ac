//! The fixed durations of failure detection and elections, and the relations between them.

// ---- detecting a failure ----

/// Interval between heartbeats, in ms.
pub(crate) const HEARTBEAT_INTERVAL_MS: u64 = 100;
/// Interval between unanswered heartbeats, in ms. A host that has restarted responds with a reset.
pub(crate) const HEARTBEAT_SLOW_INTERVAL_MS: u64 = 500;
/// Time in ms that the main connection may outlast a closed heartbeat link. Its last packets may
/// designate the next leader.
pub(crate) const HEARTBEAT_CLOSE_GRACE_MS: u64 = 500;
/// Time in ms for which a notification counts against the leader, and a heartbeat for its sender.
pub(crate) const SUSPICION_VALID_MS: u64 = 300;
/// Time in ms after which an unfinished write makes a server unfit to lead.
pub(crate) const DISK_SLOW_MS: u64 = 1_000;
/// Time in ms after which an unfinished write is reported as a stalled disk.
pub(crate) const DISK_STALL_MS: u64 = 2_000;
/// Interval between health checks, in ms.
pub(crate) const CHECK_INTERVAL_MS: u64 = 100;
/// Interval at which the leader tries the ports of its followers, in ms.
pub(crate) const PORT_PROBE_INTERVAL_MS: u64 = 5_000;

// ---- voting ----

/// Maximum time in ms that a quorum waits for better votes. Apache's `finalizeWait`, which is not
/// configurable.
pub(crate) const FINALIZE_WAIT_MS: u64 = 200;
/// Default of `fastleader.minNotificationInterval`.
pub(crate) const NOTIFICATION_INTERVAL_MIN_MS: u64 = 200;
/// Default of `fastleader.maxNotificationInterval`.
pub(crate) const NOTIFICATION_INTERVAL_MAX_MS: u64 = 60_000;
/// Maximum age in ms of a LOOKING notification that arrived before this server entered LOOKING and
/// is still counted.
pub(super) const PRE_LOOKING_VOTE_AGE_MAX_MS: u64 = 1_000;
/// Minimum time in ms between identical replies to one non-voter. Without it, two servers whose
/// configurations exclude each other would exchange replies forever.
pub(super) const NON_VOTER_REPLY_GAP_MIN_MS: u64 = 20;
/// Minimum time in ms between two attempts to join a leader by
/// [`super::Election::would_complete_leader_quorum`].
pub(super) const REJOIN_DELAY_MS: u64 = 500;
/// Time in ms for which a server that avoids a leader neither waits for it nor joins it.
pub(super) const AVOID_LEADER_MS: u64 = 400;

// ---- establishing the elected leader ----

/// Time in ms that a first attempt to lead, or to connect to the elected leader, may take.
pub(crate) const ATTEMPT_LIMIT_MS: u64 = 1_000;
/// Time in ms from which an attempt counts as failed. A shorter one was a premature decision.
pub(crate) const FAILED_ATTEMPT_MS: u64 = ATTEMPT_LIMIT_MS / 2;
/// Time in ms for which an unfit server stands back. It grows with the limit of an attempt.
pub(crate) const STAND_BACK_MS: u64 = ATTEMPT_LIMIT_MS / 2;
/// Time in ms for which an early learner is held. If this server has not won by then, the learner's
/// decision was probably wrong.
pub(crate) const EARLY_LEARNER_HOLD_MS: u64 = 500;

const _: () = {
    // A suspicion is repeated with every heartbeat, and stays valid if one repetition is late.
    assert!(SUSPICION_VALID_MS > 2 * HEARTBEAT_INTERVAL_MS);
    // The other servers can finish an election while they avoid their old leader.
    assert!(AVOID_LEADER_MS > FINALIZE_WAIT_MS);
    // A learner that decides first is held until its leader decides.
    assert!(FINALIZE_WAIT_MS < EARLY_LEARNER_HOLD_MS);
    // The other servers can finish an election while one stands back.
    assert!(FINALIZE_WAIT_MS < STAND_BACK_MS);
    // A server whose disk is reported as stalled already stands back.
    assert!(CHECK_INTERVAL_MS < DISK_SLOW_MS && DISK_SLOW_MS <= DISK_STALL_MS);
};
