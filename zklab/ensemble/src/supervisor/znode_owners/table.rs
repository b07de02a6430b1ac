//! The ephemeral znodes of an ensemble, and the owner of each path. The table does no I/O.
//!
//! A *path* here is an ephemeral znode, or the parent of sequential ones, which the first of them
//! owns. Its changes are published once an application has owned it or a command has named it.

use std::collections::{BTreeMap, BTreeSet, HashMap};

use zklab_base::clock::to_unix_ms;
use zklab_base::event::owner::{OwnerChange, OwnerChangeCause, ZnodeOwner};
use zklab_base::time_text::format_time_of_day;
use zklab_net::relay::HexSessionId;
use zklab_net::relay::owners::{first_owned, sequence_number};

use crate::observe::ownership::is_selected;

/// Number of followed paths from which on only named ones are added.
const FOLLOWED_MAX: usize = 1000;

/// Input of the table.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Update {
    /// A session created an ephemeral znode.
    Create {
        znode: String,
        session: HexSessionId,
        is_sequential: bool,
    },
    /// A znode of any kind was deleted.
    Delete(String),
    /// A session was created.
    OpenSession(HexSessionId),
    /// A session expired or was closed.
    EndSession(HexSessionId),
    /// The application with this name exited.
    Exit(String),
}

/// What is known about the client of a session.
#[derive(Clone, Debug, Default)]
pub(super) struct SessionClient {
    pub(super) app: Option<String>,
    pub(super) timeout_ms: u64,
}

#[derive(Debug, Default)]
struct Session {
    client: Option<SessionClient>,
    znodes: BTreeSet<String>,
    has_exited: bool,
}

#[derive(Debug, Default)]
struct PathState {
    /// The contending znodes with their sequence numbers.
    queue: BTreeSet<(Option<u64>, String)>,
    /// The last change and its time on the system clock.
    last: Option<(u64, OwnerChange)>,
}

/// Owners of all paths.
#[derive(Debug, Default)]
pub(super) struct OwnerTable {
    /// The session and the path of each ephemeral znode.
    znodes: HashMap<String, (HexSessionId, String)>,
    sessions: HashMap<HexSessionId, Session>,
    paths: HashMap<String, PathState>,
    followed: BTreeSet<String>,
    /// The paths and patterns that commands have named.
    patterns: BTreeSet<String>,
    /// The paths that the current update has touched, each with the first reason.
    touched: BTreeMap<String, OwnerChangeCause>,
    /// The changes to publish, with their times on the system clock.
    pub(super) changes: Vec<(u64, OwnerChange)>,
}

impl OwnerTable {
    /// Applies the updates of one transaction, or an exit.
    pub(super) fn apply(&mut self, at_us: u64, updates: Vec<Update>) {
        for update in updates {
            match update {
                Update::Create {
                    znode,
                    session,
                    is_sequential,
                } => self.insert(znode, session, is_sequential, OwnerChangeCause::Created),
                Update::Delete(znode) => self.remove(&znode, OwnerChangeCause::Deleted),
                // A restarted application's session may be identified before the exit is applied.
                Update::OpenSession(id) => {
                    self.sessions
                        .entry(id)
                        .and_modify(|session| session.has_exited = false);
                }
                Update::EndSession(id) => {
                    for znode in self.sessions.remove(&id).unwrap_or_default().znodes {
                        self.remove(&znode, OwnerChangeCause::SessionEnded);
                    }
                }
                Update::Exit(app) => {
                    let ids = self.sessions.keys().copied();
                    for id in Vec::from_iter(ids.filter(|id| self.app(*id) == Some(&app))) {
                        self.touch_session(id, OwnerChangeCause::Exited).has_exited = true;
                    }
                }
            }
        }
        self.update_owners(at_us);
    }

    /// Replaces the ephemeral znodes by those that a server has listed.
    pub(super) fn replace(&mut self, at_us: u64, listed: &BTreeMap<String, HexSessionId>) {
        let known = self.znodes.iter();
        let gone = known.filter(|(znode, (session, _))| listed.get(*znode) != Some(session));
        for znode in Vec::from_iter(gone.map(|(znode, _)| znode.clone())) {
            self.remove(&znode, OwnerChangeCause::Found);
        }
        for (znode, session) in listed {
            let is_sequential = sequence_number(znode).is_some();
            self.insert(
                znode.clone(),
                *session,
                is_sequential,
                OwnerChangeCause::Found,
            );
        }
        self.update_owners(at_us);
    }

    /// Records the client of a session.
    pub(super) fn identify(&mut self, at_us: u64, id: HexSessionId, client: SessionClient) {
        self.touch_session(id, OwnerChangeCause::Found).client = Some(client);
        self.update_owners(at_us);
    }

    /// Publishes the last change and all later ones of each path that the pattern selects.
    pub(super) fn follow(&mut self, pattern: &str) {
        if !self.patterns.insert(pattern.to_owned()) {
            return;
        }
        for last @ (_, change) in self.paths.values().filter_map(|state| state.last.as_ref()) {
            let is_named = |owner| is_selected(pattern, &change.path, owner);
            if change.owner.as_ref().is_some_and(is_named)
                && self.followed.insert(change.path.clone())
            {
                self.changes.push(last.clone());
            }
        }
    }

    /// Returns the client of a session, if it has been identified.
    pub(super) fn client(&self, id: HexSessionId) -> Option<&SessionClient> {
        self.sessions.get(&id)?.client.as_ref()
    }

    /// Returns the sessions that own a znode and have not been identified.
    pub(super) fn unidentified(&self) -> impl Iterator<Item = HexSessionId> {
        let sessions = self.sessions.iter();
        let unknown = sessions.filter(|(_, one)| one.client.is_none() && !one.znodes.is_empty());
        unknown.map(|(id, _)| *id)
    }

    /// Returns the path that a pattern of `--owner` selects, and the selected session.
    pub(super) fn find(&self, pattern: &str) -> Option<(&str, HexSessionId, ZnodeOwner)> {
        let all = self.znodes.iter();
        let all = all.map(|(znode, (session, _))| (znode.as_str(), *session));
        let first = self.paths.get(pattern).and_then(|path| path.queue.first());
        let znode = match first {
            Some((_, znode)) => znode.as_str(),
            None => first_owned(pattern, all)?.0,
        };
        let (session, path) = &self.znodes[znode];
        Some((path, *session, self.owner_of(znode)))
    }

    /// Returns the application of a session, if it is known to have one.
    pub(super) fn app(&self, id: HexSessionId) -> Option<&String> {
        self.client(id)?.app.as_ref()
    }

    fn owner_of(&self, znode: &str) -> ZnodeOwner {
        let (id, _) = self.znodes[znode];
        ZnodeOwner {
            session: id.to_string(),
            app: self.app(id).cloned(),
            znode: znode.to_owned(),
            has_exited: self.sessions[&id].has_exited,
            timeout_ms: self.client(id).map_or(0, |client| client.timeout_ms),
        }
    }

    fn touch_session(&mut self, id: HexSessionId, cause: OwnerChangeCause) -> &mut Session {
        let session = self.sessions.entry(id).or_default();
        for znode in &session.znodes {
            self.touched.insert(self.znodes[znode].1.clone(), cause);
        }
        session
    }

    fn insert(&mut self, znode: String, id: HexSessionId, is_child: bool, cause: OwnerChangeCause) {
        // A listing may already contain the result of later transactions.
        if self.znodes.get(&znode).is_some_and(|(old, _)| *old == id) {
            return;
        }
        self.remove(&znode, OwnerChangeCause::Found);
        let path = match znode.rsplit_once('/').filter(|_| is_child) {
            Some(("", _)) => "/".to_owned(),
            Some((parent, _)) => parent.to_owned(),
            None => znode.clone(),
        };
        let queue = &mut self.paths.entry(path.clone()).or_default().queue;
        queue.insert((sequence_number(&znode), znode.clone()));
        (self.sessions.entry(id).or_default().znodes).insert(znode.clone());
        self.touched.entry(path.clone()).or_insert(cause);
        self.znodes.insert(znode, (id, path));
    }

    fn remove(&mut self, znode: &str, cause: OwnerChangeCause) {
        let Some((id, path)) = self.znodes.remove(znode) else {
            return;
        };
        if let Some(session) = self.sessions.get_mut(&id) {
            session.znodes.remove(znode);
        }
        if let Some(state) = self.paths.get_mut(&path) {
            (state.queue).remove(&(sequence_number(znode), znode.to_owned()));
        }
        self.touched.entry(path).or_insert(cause);
    }

    /// Records a change for each touched path whose owner differs now.
    fn update_owners(&mut self, at_us: u64) {
        for (path, cause) in std::mem::take(&mut self.touched) {
            let Some(mut state) = self.paths.remove(&path) else {
                continue;
            };

            let owner = state.queue.first().map(|(_, znode)| self.owner_of(znode));
            let previous = state.last.as_ref().and_then(|last| last.1.owner.as_ref());
            if owner.as_ref() != previous {
                let has_app = owner.as_ref().is_some_and(|owner| owner.app.is_some());
                let is_named = |owner| {
                    self.patterns
                        .iter()
                        .any(|pattern| is_selected(pattern, &path, owner))
                };
                if has_app && self.followed.len() < FOLLOWED_MAX
                    || owner.as_ref().is_some_and(is_named)
                {
                    self.followed.insert(path.clone());
                }

                let change = OwnerChange {
                    path: path.clone(),
                    previous: previous.map(ZnodeOwner::name),
                    owner,
                    cause,
                    at: format_time_of_day(to_unix_ms(at_us)),
                };
                if self.followed.contains(&path) {
                    self.changes.push((at_us, change.clone()));
                }
                state.last = Some((at_us, change));
            }

            if !state.queue.is_empty() {
                self.paths.insert(path, state);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use zkd_proto::prng::Prng;

    use super::*;

    fn create(znode: &str, session: i64) -> Update {
        Update::Create {
            znode: znode.to_owned(),
            session: HexSessionId(session),
            is_sequential: sequence_number(znode).is_some(),
        }
    }

    fn identify(table: &mut OwnerTable, session: i64, app: &str) {
        let client = SessionClient {
            app: Some(app.to_owned()),
            timeout_ms: 1,
        };
        table.identify(0, HexSessionId(session), client);
    }

    fn published(table: &mut OwnerTable) -> Vec<String> {
        let changes = table.changes.drain(..);
        Vec::from_iter(changes.map(|(at, one)| format!("{at} {} {}", one.path, one.describe())))
    }

    #[test]
    fn lock_passes_to_the_next_session_even_if_its_application_has_exited() {
        let mut table = OwnerTable::default();
        for (session, app) in [(1, "a"), (2, "b"), (3, "b")] {
            identify(&mut table, session, app);
            let znode = format!("/l/{}-000000000{session}", 9 - session);
            table.apply(session.cast_unsigned(), vec![create(&znode, session)]);
            if session == 2 {
                table.apply(2, vec![Update::Exit("b".to_owned())]);
            }
        }
        table.apply(4, vec![Update::Exit("a".to_owned())]);
        table.apply(5, vec![Update::EndSession(HexSessionId(1))]);
        table.apply(6, vec![Update::EndSession(HexSessionId(2))]);
        table.apply(7, vec![Update::Delete("/l/6-0000000003".to_owned())]);
        assert_eq!(
            published(&mut table),
            [
                "1 /l a (session 0x1) is the owner",
                "4 /l a has exited, but its session is the owner",
                "5 /l the session of a ended; b has exited, but its session is the owner",
                "6 /l the session of b ended; b (session 0x3) is the owner",
                "7 /l the znode of b was deleted; no owner",
            ]
        );
        assert!(table.paths.is_empty());
    }

    #[test]
    fn exit_does_not_affect_the_session_of_the_next_process() {
        let mut table = OwnerTable::default();
        identify(&mut table, 2, "a");
        table.apply(1, vec![Update::Exit("a".to_owned())]);
        table.apply(
            2,
            vec![Update::OpenSession(HexSessionId(2)), create("/l", 2)],
        );
        assert_eq!(published(&mut table), ["2 /l a (session 0x2) is the owner"]);
    }

    #[test]
    fn pattern_follows_present_and_later_paths() {
        let mut table = OwnerTable::default();
        table.apply(1, vec![create("/a/leader", 1), create("/a/member", 1)]);
        table.follow("/*/leader");
        table.apply(2, vec![create("/b/leader", 1), create("/b/member", 1)]);
        let paths = table.changes.iter().map(|(_, change)| &change.path);
        assert_eq!(Vec::from_iter(paths), ["/a/leader", "/b/leader"]);
    }

    #[test]
    fn other_paths_are_published_only_when_named() {
        let mut table = OwnerTable::default();
        table.apply(1, vec![create("/outside", 9)]);
        assert_eq!(Vec::from_iter(table.unidentified()), [HexSessionId(9)]);
        identify(&mut table, 1, "a");
        for number in 0..=FOLLOWED_MAX {
            table.apply(2, vec![create(&format!("/{number}"), 1)]);
        }
        assert_eq!(published(&mut table).len(), FOLLOWED_MAX);
        table.follow("/outside");
        table.follow("/outside");
        table.replace(3, &BTreeMap::new());
        let mut lines = published(&mut table);
        lines.retain(|line| line.contains("/outside"));
        assert_eq!(
            lines,
            [
                "1 /outside session 0x9 is the owner",
                "3 /outside no owner, since an unknown time"
            ]
        );
    }

    #[test]
    fn published_owner_is_the_one_that_request_faults_select() {
        for seed in 0..50 {
            let (mut prng, mut table) = (Prng::new(seed), OwnerTable::default());
            let mut model: BTreeMap<String, HexSessionId> = BTreeMap::new();
            table.follow("/l");
            for number in 0..100 {
                let id = HexSessionId(prng.below(4).cast_signed());
                let znode = format!("/l/{}-{number:010}", prng.below(9));
                match (prng.below(5), model.keys().next().cloned()) {
                    (0, _) => {
                        model.retain(|_, owner| *owner != id);
                        table.apply(number, vec![Update::EndSession(id)]);
                    }
                    (1, Some(znode)) => {
                        model.remove(&znode);
                        table.apply(number, vec![Update::Delete(znode)]);
                    }
                    (2, _) => {
                        model.retain(|_, owner| *owner != id);
                        model.insert(znode, id);
                        table.replace(number, &model);
                    }
                    _ => {
                        table.apply(number, vec![create(&znode, id.0)]);
                        model.insert(znode, id);
                    }
                }
                let all = model.iter().map(|(znode, id)| (znode.as_str(), *id));
                let expected = first_owned("/l", all).map(|(znode, _)| znode.to_owned());
                let last = table.changes.last().and_then(|last| last.1.owner.clone());
                assert_eq!(last, table.find("/l*/*").map(|found| found.2), "{seed}");
                assert_eq!(last.map(|owner| owner.znode), expected, "seed {seed}");
            }
        }
    }
}
