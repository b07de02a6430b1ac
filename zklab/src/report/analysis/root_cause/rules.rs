//! Follows one transaction through all servers, and finds the first event at which a server broke a
//! rule of Zab.
//!
//! A server *receives* the transaction, and then *promises* that it has it on disk: with an ACK, or
//! by reporting a last zxid that includes it. Only a leader's TRUNC or SNAP releases it from that
//! promise. A loss that the server's next synchronization repairs has done no harm, and is ignored.

use std::collections::{BTreeMap, BTreeSet};

use zkd_proto::event::SyncMode;
use zkd_proto::ids::Zxid;
use zklab_base::event::DeliveryStatus;
use zklab_base::time_text::format_exact_offset;
use zklab_ensemble::observe::txn_trace::TxnMessage;

use super::disk::TxnPresence;
use super::protocol::{Action, Step};
use super::{Evidence, Finding};
use format_exact_offset as time;

/// A rule of Zab: its name in signatures, and what a server did that broke it.
pub(super) type ZabRule = (&'static str, &'static str);

const ACK_NOT_ON_DISK: ZabRule = ("ack-not-on-disk", "acknowledged what its disk lacked");
const CLAIM_NOT_ON_DISK: ZabRule = (
    "claim-not-on-disk",
    "claimed a zxid that it had only in memory",
);
const VOTE_BELOW_ACK: ZabRule = ("vote-below-ack", "reported less than it had acknowledged");
const VOTE_BELOW_LOG: ZabRule = ("vote-below-log", "reported less than it had logged");
const EPOCH_WITHOUT_HISTORY: ZabRule = (
    "epoch-without-history",
    "voted with an epoch whose history it lacked",
);
const COMMIT_WITHOUT_QUORUM: ZabRule = ("commit-without-quorum", "committed without a quorum");
const OMITTED_TXN: ZabRule = ("omitted-txn", "left a transaction out of a synchronization");
const DISCARDED_COMMIT: ZabRule = ("discarded-commit", "discarded what was committed");
const KEPT_BY_LEADER: ZabRule = (
    "no-truncation",
    "let a learner keep what its own history lacked",
);
const KEPT_BY_LEARNER: ZabRule = ("ignored-truncation", "kept what it had to truncate");

/// Result of following one transaction.
#[derive(Debug, Default)]
pub(super) struct TxnOutcome {
    /// The first event that broke a rule.
    pub(super) first: Option<Finding>,
    /// The first election that lost the transaction after its commit: a description, the winner's
    /// last zxid, and its epoch.
    pub(super) loss: Option<(String, Zxid, i64)>,
    /// The nodes whose data the lab has damaged or replaced. No finding blames them.
    pub(super) damaged_nodes: BTreeSet<String>,
}

/// How a server came to have the transaction.
#[derive(Clone)]
struct Receipt {
    /// The step of the protocol, such as `DIFF`.
    step: &'static str,
    text: String,
    /// Whether the server's fsyncs have failed since then.
    has_failed_fsync: bool,
}

/// A server's statement that it has the transaction on disk.
struct Promise {
    at_us: u64,
    /// The rule that the server broke if its disk lacked the transaction.
    rule: ZabRule,
    receipt: Receipt,
    /// The server's first start since then, and what a power cut before it discarded.
    restart: Option<(u64, Option<String>)>,
    /// The first last zxid that the server reported after that start.
    loaded: Option<Zxid>,
    /// Whether the server has led or followed with what it loaded.
    has_used_loaded: bool,
}

/// A learner synchronization in progress.
struct Transfer {
    at_us: u64,
    leader: String,
    mode: SyncMode,
    to: Zxid,
    /// Whether the leader must send the transaction, and whether it has.
    is_due: bool,
    is_sent: bool,
    /// Whether the learner must truncate the transaction.
    removes: bool,
    has_newleader: bool,
}

/// What is known about the transaction on one server.
#[derive(Default)]
struct ServerState {
    /// The epoch that the server last joined or led, and the last zxid that it then reported.
    epoch: i64,
    last: Zxid,
    receipt: Option<Receipt>,
    promise: Option<Promise>,
    transfer: Option<Transfer>,
    /// A loss that the next synchronization may still repair.
    loss: Option<Finding>,
    /// The rule that the server broke if its log has the transaction at the end.
    if_logged: Option<Finding>,
    /// Whether a SNAP has superseded the server's log, which may then keep anything.
    is_log_superseded: bool,
    power_cut: Option<String>,
    is_fsync_failing: bool,
}

struct Walk<'a> {
    evidence: &'a Evidence<'a>,
    txn: Zxid,
    servers: BTreeMap<String, ServerState>,
    findings: Vec<Finding>,
    /// The leader that ordered the transaction, and the servers whose ACK has reached it.
    leader: Option<String>,
    acks: BTreeSet<String>,
    first_message_us: Option<u64>,
    is_committed: bool,
    /// Whether a synchronization may have committed the transaction without an ACK of its own.
    is_inherited: bool,
    /// The latest epoch whose leader has started to synchronize learners.
    synchronized_epoch: i64,
    loss: Option<(String, Zxid, i64)>,
}

enum Input<'a> {
    Step(&'a Step),
    Message(&'a TxnMessage),
    ClientAck,
}

/// Follows `txn`, all of whose messages must have been saved. A client received its acknowledgement
/// at `acked_us`.
pub(super) fn follow(evidence: &Evidence<'_>, txn: Zxid, acked_us: Option<u64>) -> TxnOutcome {
    // One TCP segment can hold the DIFF packet, the transaction and NEWLEADER.
    let steps = evidence.protocol.steps.iter().map(|step| {
        let order = 2 * u8::from(matches!(
            step.action,
            Action::NewLeader | Action::AcksNewLeader
        ));
        (step.at_us, order, Input::Step(step))
    });
    let messages = evidence
        .run_dir
        .flow
        .iter()
        .filter(|message| message.zxid.0 == txn.0);
    let mut inputs: Vec<_> = steps.collect();
    inputs.extend(messages.map(|message| (message.t_us, 1, Input::Message(message))));
    inputs.extend(acked_us.map(|at_us| (at_us, 2, Input::ClientAck)));
    inputs.sort_by_key(|&(at_us, order, _)| (at_us, order));

    let mut walk = Walk {
        evidence,
        txn,
        servers: BTreeMap::new(),
        findings: Vec::new(),
        leader: None,
        acks: BTreeSet::new(),
        first_message_us: None,
        is_committed: false,
        is_inherited: false,
        synchronized_epoch: 0,
        loss: None,
    };
    // Nothing is concluded after a step that the record cannot place in a history.
    let is_complete = inputs.iter().try_for_each(|(at_us, _, input)| {
        match input {
            Input::Step(step) => walk.on_step(step)?,
            Input::Message(message) => walk.on_message(message),
            Input::ClientAck => walk.on_commit(*at_us),
        }
        Some(())
    });
    if is_complete.is_some() {
        walk.on_end();
    }

    let steps = evidence.protocol.steps.iter();
    let damages = steps.filter(|step| step.action == Action::LosesData);
    let damaged_nodes = BTreeSet::from_iter(damages.map(|step| step.node.clone()));
    let findings = walk.findings.into_iter();
    let first = findings.min_by_key(|finding| finding.at_us);
    TxnOutcome {
        first: first.filter(|finding| !damaged_nodes.contains(&finding.node)),
        loss: walk.loss,
        damaged_nodes,
    }
}

/// Returns the end of the sentence about a loss for which no server is to blame.
pub(super) fn describe_unexplained_loss(damaged_nodes: &BTreeSet<String>) -> String {
    if damaged_nodes.is_empty() {
        return "but no recorded event shows which voter had lost it".to_owned();
    }

    let names = Vec::from_iter(damaged_nodes.iter().map(String::as_str)).join(", ");
    format!("in a run in which the lab damaged or replaced the data of {names}")
}

impl ServerState {
    /// Records a promise, unless there is an earlier one. A server that was not seen to receive the
    /// transaction may have been misled, so its statement is no promise.
    fn promise(&mut self, at_us: u64, rule: ZabRule, how: &str) {
        let (None, Some(receipt)) = (&self.promise, &self.receipt) else {
            return;
        };
        let mut receipt = receipt.clone();
        receipt.text += &format!(", and {how}.");
        if receipt.has_failed_fsync {
            receipt.text += " The lab's fsync fault was active in that period.";
            receipt.step = "failed-fsync";
        }
        self.promise = Some(Promise {
            at_us,
            rule,
            receipt,
            restart: None,
            loaded: None,
            has_used_loaded: false,
        });
    }
}

impl Promise {
    /// Returns the finding that the disk lacked the transaction, as `proof` shows.
    fn broken(&self, node: &str, proof: &str) -> Finding {
        let mut text = format!("{} {proof}", self.receipt.text);
        if let Some((_, Some(power_cut))) = &self.restart {
            text += &format!(". This may depend on the lab's model of a power cut ({power_cut})");
        }
        Finding::new(self.at_us, node, self.rule, self.receipt.step, text)
    }
}

impl Walk<'_> {
    fn on_step(
        &mut self,
        Step {
            at_us,
            node,
            action,
        }: &Step,
    ) -> Option<()> {
        let mut server = self.servers.remove(node).unwrap_or_default();
        let at_us = *at_us;
        match action {
            Action::Starts => {
                let power_cut = server.power_cut.take();
                if let Some(promise) = &mut server.promise {
                    promise.restart.get_or_insert((at_us, power_cut));
                }
                server.transfer = None;
            }
            Action::LosesData => {}
            Action::LosesPower(what) => {
                let has_lost_txns = ["dropped", "log.", "snapshot."]
                    .iter()
                    .any(|word| what.contains(word));
                if has_lost_txns {
                    server.power_cut = Some(what.clone());
                }
            }
            &Action::FailsFsync(is_failing) => {
                server.is_fsync_failing = is_failing;
                if let Some(receipt) = &mut server.receipt {
                    receipt.has_failed_fsync |= is_failing;
                }
            }
            &Action::Joins { epoch, last } => {
                let how = format!("joined epoch {epoch} with the last zxid {last}");
                self.on_report(node, &mut server, at_us, (epoch, last), &how)?;
            }
            &Action::Leads {
                epoch,
                last,
                voted_epoch,
            } => {
                let how = format!("was elected for epoch {epoch} with the last zxid {last}");
                self.on_report(node, &mut server, at_us, (epoch, last), &how)?;
                self.on_leads(node, &mut server, at_us, voted_epoch)?;
            }
            Action::Transfer { leader, mode, to } => {
                self.on_transfer(node, &mut server, at_us, leader, (*mode, *to))?;
            }
            Action::NewLeader => self.on_newleader(node, &mut server, at_us),
            Action::AcksNewLeader => self.on_ack_of_newleader(node, &mut server, at_us),
        }

        self.servers.insert(node.clone(), server);
        Some(())
    }

    /// Compares the last zxid that a server reports with its promise.
    fn on_report(
        &mut self,
        node: &str,
        server: &mut ServerState,
        at_us: u64,
        (epoch, last): (i64, Zxid),
        how: &str,
    ) -> Option<()> {
        let txn = self.txn;
        let at = time(at_us);
        (server.epoch, server.last, server.transfer) = (epoch, last, None);

        if self.evidence.protocol.includes(last, txn)? {
            (server.loss, server.if_logged) = (None, None);
            self.is_inherited = true;
            server.promise(at_us, CLAIM_NOT_ON_DISK, &format!("then {how}"));
            if let Some(promise) = &mut server.promise
                && promise.restart.is_some()
            {
                promise.loaded.get_or_insert(last);
            }
            return Some(());
        }

        let receipt = server.receipt.take();
        if let Some(promise) = server.promise.take() {
            // A gap in the capture may hide a TRUNC.
            let is_known = self.evidence.has_capture(promise.at_us, at_us);
            server.loss = is_known.then(|| self.explain_loss(node, &promise, at_us, how));
        } else if let Some(Receipt { step, text, .. }) =
            receipt.filter(|_| !server.is_log_superseded)
        {
            let text = format!("{text}. Its log still has it, but at {at} it {how}");
            server.if_logged = Some(Finding::new(at_us, node, VOTE_BELOW_LOG, step, text));
        }
        Some(())
    }

    /// Decides whether a server that reports less than it promised had the transaction on its disk.
    fn explain_loss(&self, node: &str, promise: &Promise, at_us: u64, how: &str) -> Finding {
        let (disks, step) = (&self.evidence.disks, promise.receipt.step);
        let report = format!("At {} it {how}", time(at_us));
        let is_logged = disks.presence(node, self.txn) == TxnPresence::Present;
        let is_truncated_later = !self.later_truncations(node, at_us).is_empty();
        // The transactions of a SNAP or TRUNC may be saved in a snapshot instead.
        let is_in_log_only = !["SNAP", "TRUNC"].contains(&step) && !is_truncated_later;
        if let Some((restart_us, _)) = promise.restart.as_ref().filter(|_| !is_logged) {
            let proof = format!("It restarted at {}. {report}", time(*restart_us));
            promise.broken(node, &proof)
        } else if is_in_log_only && disks.log_skips(node, self.txn).is_some() {
            promise.broken(node, &format!("{report}, and its log lacks {}", self.txn))
        } else {
            let logged = if is_logged {
                ", although its log has that transaction"
            } else {
                ""
            };
            let text = format!("{} {report}{logged}", promise.receipt.text);
            Finding::new(at_us, node, VOTE_BELOW_ACK, step, text)
        }
    }

    /// Returns the zxids of the TRUNC packets that a server received after `since_us`.
    fn later_truncations(&self, node: &str, since_us: u64) -> Vec<Zxid> {
        let steps = self.evidence.protocol.steps.iter();
        let later = steps.filter(|step| step.node == node && step.at_us > since_us);
        Vec::from_iter(later.filter_map(|step| match step.action {
            Action::Transfer { mode, to, .. } => (mode == SyncMode::Trunc).then_some(to),
            _ => None,
        }))
    }

    fn on_leads(
        &mut self,
        node: &str,
        server: &mut ServerState,
        at_us: u64,
        voted_epoch: i64,
    ) -> Option<()> {
        let protocol = &self.evidence.protocol;
        let txn = self.txn;
        let last = server.last;
        if let Some(promise) = &mut server.promise {
            promise.has_used_loaded |= promise.restart.is_some();
        }

        if server.epoch == txn.epoch().0 {
            self.leader = Some(node.to_owned());
            server.receipt = Some(Receipt {
                step: "COMMIT",
                text: format!("It proposed {txn} as the leader"),
                has_failed_fsync: false,
            });
        }

        if !protocol.includes(last, txn)? && protocol.began_with(voted_epoch, txn)? {
            let text = format!(
                "It was elected with the current epoch {voted_epoch} and the last zxid {last}, \
                 although the history of that epoch includes {txn}"
            );
            let finding = Finding::new(at_us, node, EPOCH_WITHOUT_HISTORY, "NEWLEADER", text);
            server.loss.get_or_insert(finding);
        }
        Some(())
    }

    /// Compares a DIFF, TRUNC or SNAP with the leader's history and the learner's.
    fn on_transfer(
        &mut self,
        node: &str,
        server: &mut ServerState,
        at_us: u64,
        leader: &str,
        (mode, to): (SyncMode, Zxid),
    ) -> Option<()> {
        let protocol = &self.evidence.protocol;
        let txn = self.txn;
        let epoch = server.epoch;
        let is_earlier = txn.epoch().0 < epoch;
        let is_in_to = protocol.includes(to, txn)?;
        let leader_has = if is_earlier {
            protocol.began_with(epoch, txn)?
        } else {
            is_in_to
        };
        let had = protocol.includes(server.last, txn)?;
        let keeps = had && (mode == SyncMode::Diff || mode == SyncMode::Trunc && txn <= to);

        if is_earlier && !leader_has {
            self.on_epoch_without_txn(leader, epoch, at_us, had.then_some(node));
        }
        if is_earlier && !leader_has && keeps {
            let text = format!(
                "It led epoch {epoch} without {txn}. {node} reported the last zxid {}, and got a \
                 {} that does not remove {txn}",
                server.last,
                describe(mode, to),
            );
            let finding = Finding::new(at_us, leader, KEPT_BY_LEADER, name(mode), text);
            self.findings.push(finding);
        }

        if !keeps && (mode == SyncMode::Trunc || mode == SyncMode::Snap && !leader_has) {
            (server.promise, server.receipt) = (None, None);
        }
        if mode == SyncMode::Snap {
            (server.is_log_superseded, server.if_logged) = (true, None);
        }

        server.transfer = Some(Transfer {
            at_us,
            leader: leader.to_owned(),
            mode,
            to,
            is_due: leader_has && !keeps,
            is_sent: false,
            removes: mode == SyncMode::Trunc && had && !keeps && !leader_has && is_earlier,
            has_newleader: false,
        });
        if mode == SyncMode::Snap && is_in_to {
            receive(server, txn, at_us, leader);
        }
        Some(())
    }

    /// Handles a synchronization by a leader that lacks the transaction. `holder` is the learner,
    /// if it has reported the transaction.
    fn on_epoch_without_txn(&mut self, leader: &str, epoch: i64, at_us: u64, holder: Option<&str>) {
        let is_first = std::mem::replace(&mut self.synchronized_epoch, epoch) != epoch;
        let (txn, Some(state)) = (self.txn, self.servers.get(leader)) else {
            return;
        };
        if !is_first || !self.is_committed || self.loss.is_some() {
            return;
        }
        let text = format!(
            "At {} {leader} began epoch {epoch} without {txn}",
            time(at_us)
        );
        self.loss = Some((text, state.last, epoch));
        // A learner that joins later has had no part in the election.
        if let Some(holder) = holder {
            let text = format!("It began epoch {epoch} without {txn}, which {holder} had reported");
            let finding = Finding::new(at_us, leader, DISCARDED_COMMIT, "ACKEPOCH", text);
            self.findings.push(finding);
        }
    }

    fn on_newleader(&mut self, node: &str, server: &mut ServerState, at_us: u64) {
        let Some(transfer) = &mut server.transfer else {
            return;
        };
        transfer.has_newleader = true;
        if transfer.is_due && !transfer.is_sent && self.evidence.has_capture(transfer.at_us, at_us)
        {
            let text = format!(
                "Its history includes {}. {node} reported the last zxid {}, and got a {} and then \
                 NEWLEADER without that transaction",
                self.txn,
                server.last,
                describe(transfer.mode, transfer.to),
            );
            // The transactions that follow a TRUNC are a DIFF too.
            let step = if transfer.mode == SyncMode::Snap {
                "SNAP"
            } else {
                "DIFF"
            };
            let finding = Finding::new(transfer.at_us, &transfer.leader, OMITTED_TXN, step, text);
            self.findings.push(finding);
        }
    }

    fn on_ack_of_newleader(&mut self, node: &str, server: &mut ServerState, at_us: u64) {
        let Some(transfer) = server.transfer.take() else {
            return;
        };
        if transfer.is_due && transfer.is_sent {
            let replaced = server.promise.take().filter(|it| it.has_used_loaded);
            self.findings
                .extend(replaced.and_then(|it| self.check_disk(node, &it)));
            server.loss = None;
            server.promise(at_us, ACK_NOT_ON_DISK, "acknowledged NEWLEADER");
        } else if let Some(promise) = &mut server.promise {
            promise.has_used_loaded |= promise.restart.is_some();
        }
        if transfer.removes {
            let text = format!(
                "It received a TRUNC to {} from {} and acknowledged NEWLEADER, but its log still \
                 has {}",
                transfer.to, transfer.leader, self.txn
            );
            let finding = Finding::new(transfer.at_us, node, KEPT_BY_LEARNER, "TRUNC", text);
            server.if_logged = Some(finding);
        }
    }

    fn on_message(&mut self, message: &TxnMessage) {
        let from = message.from.to_string();
        let to = message.to.to_string();
        let at_us = message.t_us;
        let is_delivered = message.fate == DeliveryStatus::Delivered;
        self.first_message_us.get_or_insert(at_us);

        match message.msg.as_str() {
            "ACK" => {
                let server = self.servers.entry(from.clone()).or_default();
                server.promise(at_us, ACK_NOT_ON_DISK, "sent its ACK");
                if is_delivered && self.leader == Some(to) {
                    self.acks.insert(from);
                }
            }
            "PROPOSAL" | "INFORM" | "INFORMANDACTIVATE" if is_delivered => {
                receive(self.servers.entry(to).or_default(), self.txn, at_us, &from);
            }
            "COMMIT" | "COMMITANDACTIVATE" if self.leader.as_ref() == Some(&from) => {
                self.on_commit(at_us)
            }
            _ => {}
        }
    }

    /// Counts the ACKs at the first sign that the leader has committed the transaction.
    fn on_commit(&mut self, at_us: u64) {
        let (evidence, txn) = (self.evidence, self.txn);
        let is_first = !std::mem::replace(&mut self.is_committed, true);
        let is_known = evidence.has_capture(self.first_message_us.unwrap_or(at_us), at_us)
            && !evidence.protocol.has_changed_members
            && !self.is_inherited;
        let Some(leader) = self.leader.as_ref().filter(|_| is_first && is_known) else {
            return;
        };
        let server = self.servers.entry(leader.clone()).or_default();
        let acks = match Vec::from_iter(self.acks.iter().cloned()).join(" ") {
            names if names.is_empty() => "no ACK from another server".to_owned(),
            names => format!("an ACK only from {names}"),
        };
        let quorum = evidence.quorum();
        if self.acks.len() + 1 < quorum {
            let text = format!("It committed {txn} with {acks}, and a quorum has {quorum} voters");
            let finding = Finding::new(at_us, leader, COMMIT_WITHOUT_QUORUM, "COMMIT", text);
            self.findings.push(finding);
        } else if self.acks.len() < quorum {
            let how = format!("committed it with {acks}, so it counted its own copy");
            server.promise(at_us, ACK_NOT_ON_DISK, &how);
        }
    }

    /// Compares what each server must have at the end with its data directory.
    fn on_end(&mut self) {
        for (node, server) in std::mem::take(&mut self.servers) {
            let is_logged = self.evidence.disks.presence(&node, self.txn) == TxnPresence::Present;
            let missing = server.promise.and_then(|it| self.check_disk(&node, &it));
            let kept = server.if_logged.filter(|_| is_logged);
            self.findings
                .extend([server.loss, missing, kept].into_iter().flatten());
        }
    }

    /// Returns a finding if neither the log nor a snapshot had the transaction when the server
    /// restarted, or else when the run ended. A later snapshot has only what the server had loaded.
    fn check_disk(&self, node: &str, promise: &Promise) -> Option<Finding> {
        let (disks, txn) = (&self.evidence.disks, self.txn);
        let skipped = disks.log_skips(node, txn)?;
        let restart_us = promise
            .restart
            .as_ref()
            .map_or(u64::MAX, |(at_us, _)| *at_us);
        let truncated_to = self.later_truncations(node, restart_us);
        let mut snapshots = disks
            .snapshots_before_start(node, promise.loaded, &truncated_to)?
            .into_iter();
        if snapshots.any(|zxid| self.evidence.protocol.includes(zxid, txn) != Some(false)) {
            return None;
        }
        let proof = match &promise.restart {
            Some((at_us, _)) => format!("before its restart at {}", time(*at_us)),
            None => "before the end of the run".to_owned(),
        };
        let proof = format!("Its log {skipped}, and it saved no snapshot with {txn} {proof}");
        Some(promise.broken(node, &proof))
    }
}

/// Records that the transaction has reached a server.
fn receive(server: &mut ServerState, txn: Zxid, at_us: u64, leader: &str) {
    let transfer = server
        .transfer
        .as_mut()
        .filter(|transfer| !transfer.has_newleader);
    let (step, carrier) = transfer.map_or(("PROPOSAL", "a PROPOSAL".to_owned()), |transfer| {
        transfer.is_sent = true;
        (
            name(transfer.mode),
            format!("a {}", describe(transfer.mode, transfer.to)),
        )
    });
    let text = format!(
        "It received {txn} from {leader} at {} in {carrier}",
        time(at_us)
    );
    let has_failed_fsync = server.is_fsync_failing;
    server.receipt = Some(Receipt {
        step,
        text,
        has_failed_fsync,
    });
    server.if_logged = None;
}

fn name(mode: SyncMode) -> &'static str {
    match mode {
        SyncMode::Diff => "DIFF",
        SyncMode::Trunc => "TRUNC",
        SyncMode::Snap => "SNAP",
    }
}

fn describe(mode: SyncMode, to: Zxid) -> String {
    match mode {
        SyncMode::Diff => format!("DIFF up to {to}"),
        SyncMode::Trunc => format!("synchronization that began with a TRUNC to {to}"),
        SyncMode::Snap => format!("SNAP at {to}"),
    }
}
