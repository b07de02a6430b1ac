//! The configuration that this server follows and leads with.
//!
//! A change is first proposed (a logged reconfig txn, NEWLEADER) and then activated (its commit,
//! UPTODATE). Invariants:
//! - A proposed configuration is on disk before the txn or epoch that came with it, so a server
//!   that has acknowledged a change leads only with a quorum of both configurations.
//! - With `reconfigEnabled=false`, nothing that a peer sends changes the configuration.
//! - A configuration in a notification is adopted only if it arrives while this server is LOOKING.
//!
//! Every notification carries the sender's member list, so lists that differ are detected here too.
//! Counterparts: `QuorumPeer.processReconfig`, `setLastSeenQuorumVerifier`.

use std::collections::BTreeMap;
use std::sync::Arc;

use zkd_config::Membership;
use zkd_proto::ids::{ServerId, Zxid};
use zkd_proto::log;
use zkd_proto::record::proto::ReconfigRequest;
use zkd_proto::time::Now;
use zkd_state::quorum::{CommittedAndNextViews, ReconfigError, View};

use super::{PeerCore, QuorumPeer, Role};
use crate::zab::History;

/// Limit on the number of servers whose differing list is remembered and logged.
const DIFFERING_PEERS_MAX: usize = 256;

/// What this server knows about the configurations of its peers.
#[derive(Debug, Default)]
pub(super) struct PeerMemberLists {
    /// The newest configuration that a peer has sent since this server was last LOOKING.
    newest_peer_view: Option<View>,
    /// With a static list: the highest version at which a peer has this server's own list.
    static_list_peer_version: i64,
    /// The last list received from each peer whose list differs from this server's. Each is logged
    /// once.
    differing_lists: BTreeMap<ServerId, Arc<str>>,
}

impl QuorumPeer {
    /// Returns the committed member list.
    pub fn view(&self) -> &View {
        &self.core.config.view
    }

    /// Proposes a reconfiguration on the server's own behalf, without a session or permissions.
    /// Does nothing unless this server leads and can propose now.
    pub fn propose_reconfig(
        &mut self,
        now: Now,
        request: &ReconfigRequest,
    ) -> Result<(), ReconfigError> {
        self.core.now = now;
        match &mut self.role {
            Role::Leading(role) => role.propose_own_reconfig(&mut self.core, request),
            _ => Ok(()),
        }
    }
}

impl PeerCore {
    /// Returns true if `reconfigEnabled` is set.
    pub(super) fn is_reconfig_enabled(&self) -> bool {
        self.config.prep.reconfig.is_some()
    }

    /// Handles the configuration in a notification. Returns true if it was adopted and changes how
    /// votes are counted.
    pub(super) fn on_notified_list(
        &mut self,
        from: ServerId,
        text: &Arc<str>,
        is_looking: bool,
    ) -> bool {
        if text == self.config.view.text() {
            return false;
        }
        if !self.is_reconfig_enabled() || version_of(text) == Some(self.config.view.version()) {
            self.on_differing_list(from, text);
            return false;
        }
        let Some(view) = self.parse_view_if_newer(text) else {
            return false;
        };

        // A server of another ensemble reaches this port if an address was reused.
        let is_member = |view: &View| view.server(from).is_some();
        let is_related = is_member(&self.config.view)
            || self.config.next_view.as_ref().is_some_and(is_member)
            || self.config.my_id.and_then(|me| view.server(me)).is_some();
        if !is_related {
            self.on_differing_list(from, text);
            return false;
        }

        if is_looking {
            return self.activate(view);
        }
        if Some(view.version()) > self.lists.newest_peer_view.as_ref().map(View::version) {
            self.lists.newest_peer_view = Some(view);
        }
        false
    }

    /// Handles a configuration that `leader` has committed.
    pub(super) fn on_committed_list(&mut self, leader: ServerId, text: &Arc<str>) {
        match self.parse_view_if_newer(text) {
            Some(view) => _ = self.activate(view),
            None if text != self.config.view.text() => self.on_differing_list(leader, text),
            None => {}
        }
    }

    /// Returns true if a peer has sent a newer configuration since this server was last LOOKING.
    pub(super) fn is_outdated(&self) -> bool {
        self.lists.newest_peer_view.as_ref().map(View::version) > Some(self.config.view.version())
    }

    /// Resets [`Self::is_outdated`]. Peers send their configuration again during an election. A
    /// server that is a quorum by itself would win before that, so it adopts the newer
    /// configuration here.
    pub(super) fn forget_newer_versions(&mut self) {
        let verifier = self.config.view.verifier();
        let is_alone = verifier.is_quorum(|id| Some(id) == self.config.my_id);
        let adopts = is_alone && self.is_outdated();
        if let Some(view) = self.lists.newest_peer_view.take().filter(|_| adopts) {
            self.activate(view);
        }
    }

    /// Returns the highest configuration version that is known to name this server's static list.
    pub(super) fn static_list_peer_version(&self) -> i64 {
        self.lists.static_list_peer_version
    }

    /// Parses `text` if it is a newer configuration and this server may adopt configurations.
    pub(super) fn parse_view_if_newer(&self, text: &str) -> Option<View> {
        let is_newer =
            |version: &i64| self.is_reconfig_enabled() && *version > self.config.view.version();
        let version = version_of(text).filter(is_newer)?;
        View::parse(text)
            .inspect_err(|error| {
                log::warn!("ignoring the invalid member list of version {version:x}: {error}");
            })
            .ok()
    }

    /// Discards a pending configuration whose transaction is not in the log, which happens after a
    /// power loss between the two writes.
    ///
    /// This server never acknowledged that change, so it may lead without it. Otherwise it could
    /// wait forever for a joining server that has the transaction, is therefore ahead, and cannot
    /// follow.
    pub(super) fn drop_unlogged_view(&mut self, history: &History) {
        let version = self.config.next_view.as_ref().map(|it| Zxid(it.version()));
        if version.is_some_and(|it| it > history.last_zxid && it.epoch() >= history.current_epoch) {
            self.set_next_view(None);
        }
    }

    /// Sets or clears the pending configuration, and has it stored if it changed.
    pub(super) fn set_next_view(&mut self, next: Option<View>) {
        if next != self.config.next_view {
            self.config.next_view = next;
            self.publish_views();
        }
    }

    /// Makes the newer configuration `view` the committed one. Returns true if a running election
    /// must restart, because votes now count differently.
    pub(super) fn activate(&mut self, view: View) -> bool {
        let version = view.version();
        assert!(
            self.is_reconfig_enabled(),
            "a static member list never changes"
        );
        assert!(
            version > self.config.view.version(),
            "configuration versions only rise"
        );

        let before = std::mem::replace(&mut self.config.view, view);
        let view = &self.config.view;
        if let Some(difference) = describe_voting_difference(before.members(), view.members()) {
            log::info!("the ensemble was reconfigured (version {version:x}): {difference}");
        }

        if let Some(election) = &mut self.election {
            election.reconfigure(view);
        }
        self.server
            .set_config_node(view.text().to_string(), version, self.now.wall_ms);

        let was_waiting = !std::mem::take(&mut self.conflicts.member_list_conflicts).is_empty();
        let needs_new_round = was_waiting || view.verifier() != before.verifier();
        self.config
            .next_view
            .take_if(|next| next.version() <= version);
        self.publish_views();
        self.advance_and_publish_roster();
        needs_new_round
    }

    /// Passes both configurations to the driver, which stores them before any later write batch.
    fn publish_views(&mut self) {
        self.out.view = Some(Box::new(CommittedAndNextViews {
            view: self.config.view.clone(),
            next: self.config.next_view.clone(),
        }));
    }

    /// Handles a list of `from` that differs from this server's, and that it does not adopt.
    fn on_differing_list(&mut self, from: ServerId, text: &Arc<str>) {
        let Some(theirs) = self.record_differing_list(from, text) else {
            return;
        };
        match describe_voting_difference(self.config.view.members(), &theirs) {
            Some(difference) => log_voting_difference(from, &self.config.view, theirs, &difference),
            None => self.admit_static_list_version(theirs.version),
        }
    }

    /// Records the list of `from`. Returns it if it is valid and was newly recorded.
    fn record_differing_list(&mut self, from: ServerId, text: &Arc<str>) -> Option<Membership> {
        let known = self.lists.differing_lists.get(&from);
        if known == Some(text)
            || known.is_none() && self.lists.differing_lists.len() >= DIFFERING_PEERS_MAX
        {
            return None;
        }
        self.lists.differing_lists.insert(from, Arc::clone(text));
        Membership::parse_text(text).ok()
    }

    /// Raises the list version up to which a server with a static list admits learners.
    fn admit_static_list_version(&mut self, version: i64) {
        if !self.is_reconfig_enabled() {
            self.lists.static_list_peer_version = self.lists.static_list_peer_version.max(version);
        }
    }
}

/// Logs that the list of `from` differs. Lists that differ by one voter, as during a rolling
/// restart that resizes the ensemble, cannot elect two leaders.
fn log_voting_difference(from: ServerId, ours: &View, theirs: Membership, difference: &str) {
    let finding = format!(
        "server {from} has another list of servers than this one: {difference} in the list of \
         server {from}"
    );
    let may_split = |theirs: &View| {
        theirs
            .verifier()
            .may_have_quorum_apart_from(ours.verifier())
    };
    if View::new(theirs).is_ok_and(|theirs| !may_split(&theirs)) {
        return log::warn!(
            "{finding}. That is normal during a resize; otherwise correct the lists"
        );
    }
    log::warn!(
        "{finding}. Servers that count votes differently can elect two leaders and lose \
         acknowledged writes: give all servers the same server, group and weight lines, and \
         restart them"
    );
}

/// Returns the version in the last line of a configuration's canonical text.
pub(super) fn version_of(text: &str) -> Option<i64> {
    let (_, version) = text.trim_end().rsplit_once("version=")?;
    i64::from_str_radix(version, 16).ok()
}

/// Describes the differences in `theirs` that affect how votes are counted, or returns `None` if
/// there are none.
fn describe_voting_difference(ours: &Membership, theirs: &Membership) -> Option<String> {
    let mut differences = Vec::new();
    for (id, server) in &ours.servers {
        match theirs.servers.get(id) {
            None => differences.push(format!("server {id} is missing")),
            Some(other) if other.role != server.role => {
                let there = with_article(other.role);
                let here = with_article(server.role);
                differences.push(format!("server {id} is {there}, not {here}"));
            }
            Some(_) => {}
        }
    }

    let extra = theirs.servers.keys();
    let extra = extra.filter(|id| !ours.servers.contains_key(*id));
    differences.extend(extra.map(|id| format!("server {id} is added")));

    if ours.groups != theirs.groups {
        differences.push("the groups differ".to_owned());
    }
    for id in ours.voters().intersection(&theirs.voters()) {
        let here = ours.weight(*id);
        let there = theirs.weight(*id);
        if here != there {
            differences.push(format!("the weight of server {id} is {there}, not {here}"));
        }
    }

    (!differences.is_empty()).then(|| differences.join(", "))
}

fn with_article(role: impl ToString) -> String {
    let role = role.to_string();
    format!("{} {role}", if role.starts_with('o') { "an" } else { "a" })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn members(text: &str) -> Membership {
        Membership::parse_text(text).unwrap()
    }

    #[test]
    fn reports_only_differences_that_affect_voting() {
        let plain = "server.1=a:1:2\nserver.2=b:1:2\nserver.3=c:1:2\n";
        let ours = members(plain);
        let same = members("server.1=10.0.0.1:1:2;2181\nserver.2=b:1:2\nserver.3=c:1:2\nversion=0");
        assert_eq!(
            describe_voting_difference(&ours, &same),
            None,
            "names and client ports"
        );
        let observer = members("server.1=a:1:2\nserver.2=b:1:2\nserver.3=c:1:2:observer\n");
        let text = describe_voting_difference(&ours, &observer).unwrap();
        assert_eq!(text, "server 3 is an observer, not a participant");
        let fewer = members("server.1=a:1:2\nserver.2=b:1:2\nserver.4=c:1:2\n");
        let text = describe_voting_difference(&ours, &fewer).unwrap();
        assert_eq!(text, "server 3 is missing, server 4 is added");
        let weights = members(&format!("{plain}group.1=1:2:3\nweight.1=3\n"));
        let text = describe_voting_difference(&ours, &weights).unwrap();
        assert_eq!(
            text,
            "the groups differ, the weight of server 1 is 3, not 1"
        );
    }

    #[test]
    fn parses_the_version_from_the_last_line() {
        assert_eq!(
            version_of("server.1=a:1:2\nversion=100000000"),
            Some(1 << 32)
        );
        assert_eq!(version_of("server.1=a:1:2\nversion=0\n"), Some(0));
        assert_eq!(version_of("server.1=a:1:2"), None);
    }
}
