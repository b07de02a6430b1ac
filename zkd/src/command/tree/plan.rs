//! Derives the writes that turn the live subtree into the wanted one.
//!
//! The ACL of a parent may not let the restoring client create children, or change that ACL later.
//! Such a parent is therefore created with an additional entry for this client, which the last
//! steps remove. No other identity ever gets more than the wanted permissions.
//!
//! A producer that creates sequential children during the restore would take the names of znodes
//! that are still missing. A counter is therefore advanced before the children are created, and a
//! recreated parent withholds CREATE from other identities until the last steps.
//!
//! Withholding CREATE does not protect a parent that already exists, and has no effect on servers
//! before ZooKeeper 3.7 or with `skipACL`. It does not stop a client with the identity of the
//! restore, which can be only an IP address if the restore has no credentials.

use std::collections::{BTreeMap, BTreeSet};

use zkd::ids::Zxid;
use zkd::path;
use zkd::record::data::{Acl, Stat};
use zkd::record::opcode::OpCode;

use super::super::connection::{Connection, ConnectionError, Lookup, read_request};
use super::super::progress::Progress;
use super::execute;
use super::survey::{self, AclMatch, LiveState, LiveZnode, Survey};
use super::target::{TargetArgs, WantedTree};

/// Number of digits that the server appends to the name of a sequential znode.
const SEQUENCE_DIGITS: usize = 10;

/// Kind of a write. The writes are made in the order of the variants, except that a counter is
/// advanced among the creates: after its znode, and before the children. The counter of a container
/// is advanced after them, because the server removes a container that has become empty.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Action {
    /// Sets an ACL that permits more writes, which the later steps may need.
    OpenAcl,
    Create,
    /// Creates and deletes children until the sequence counter has its old value.
    AdvanceSequence,
    SetData,
    Delete,
    SetAcl,
    /// Removes the temporary ACL entry.
    FinishAcl,
}

/// One write, or for [`Action::AdvanceSequence`] a series of them.
#[derive(Clone, Copy, Debug)]
pub(super) struct Step {
    pub(super) action: Action,
    /// Index of the wanted znode or, for [`Action::Delete`], of the extra one.
    pub(super) index: usize,
}

/// Reason why a plan cannot be executed.
#[derive(Debug, thiserror::Error)]
pub(super) enum Obstacle {
    #[error("{0} does not exist; create it first, or choose another path with --to")]
    MissingParent(String),
    #[error("{0} is now an ephemeral of a live session; end that session, or use --to")]
    LiveEphemeral(String),
    #[error("no permission to read {0}; authenticate with --auth, --jaas or --cert")]
    Unreadable(String),
    #[error(
        "no permission to compare or set the password hashes in the ACL of {0}; authenticate as a \
         user with ADMIN on it, or as the super user"
    )]
    HiddenHashes(String),
    #[error(
        "{0} has an empty ACL, which no server accepts; export the subtree, add one, and import it"
    )]
    EmptyAcl(String),
    #[error(
        "{path} needs a request of {request_bytes} bytes, which exceeds --max-buffer; raise \
         jute.maxbuffer on all servers, and pass its value to that option"
    )]
    TooLarge { path: String, request_bytes: usize },
}

/// The writes of a restore, and all that it leaves undone.
pub(super) struct Plan<'a> {
    pub(super) wanted: &'a WantedTree<'a>,
    pub(super) states: Vec<LiveState>,
    pub(super) steps: Vec<Step>,
    /// The live znodes to delete, children first.
    pub(super) extras: Vec<(String, Stat)>,
    /// Number of live subtrees that the source does not have and that stay.
    pub(super) kept_extra_count: usize,
    /// The znodes whose live data or ACL differs and is not replaced.
    pub(super) conflicts: Vec<usize>,
    pub(super) unchanged_count: usize,
    /// The existing znodes that could not be compared.
    pub(super) unreadable: Vec<usize>,
    /// The existing znodes whose password hashes could not be compared.
    pub(super) hidden_hashes: Vec<usize>,
    pub(super) obstacles: Vec<Obstacle>,
    /// The parents whose sequence counter is too low, each with the shortfall.
    pub(super) sequence_lags: BTreeMap<usize, u32>,
    /// The existing parents that get children and whose ACL may not permit that.
    pub(super) guarded_parents: BTreeSet<usize>,
    /// The znodes that are created with `temporary_entry` in their ACL.
    pub(super) temporary: BTreeSet<usize>,
    /// The znodes in `temporary` that are created without CREATE for other identities.
    pub(super) exclusive: BTreeSet<usize>,
    pub(super) temporary_entry: Option<Acl>,
    /// The entry that replaces `temporary_entry` in the znodes that every client may administer.
    pub(super) public_entry: Option<Acl>,
    pub(super) request_bytes_max: usize,
}

impl<'a> Plan<'a> {
    /// Compares `wanted` with the ensemble. Sends only reads.
    pub(super) fn new(
        connection: &Connection,
        wanted: &'a WantedTree<'a>,
        options: &TargetArgs,
    ) -> Result<Self, ConnectionError> {
        let mut survey = Survey::new(connection, wanted)?;
        let mut plan = Self {
            wanted,
            states: survey.states,
            steps: Vec::new(),
            extras: Vec::new(),
            kept_extra_count: survey.extra_roots.len(),
            conflicts: Vec::new(),
            unchanged_count: 0,
            unreadable: Vec::new(),
            hidden_hashes: Vec::new(),
            obstacles: Vec::new(),
            sequence_lags: BTreeMap::new(),
            guarded_parents: BTreeSet::new(),
            temporary: BTreeSet::new(),
            exclusive: BTreeSet::new(),
            temporary_entry: None,
            public_entry: None,
            request_bytes_max: options.max_buffer,
        };

        plan.check_parent(connection)?;
        for (index, parent) in wanted.parent_indexes().enumerate() {
            plan.add_znode(index, parent, options);
        }
        plan.add_sequences(options);
        if options.delete_extra {
            plan.add_deletes(connection, survey.extra_roots)?;
        }

        if !plan.temporary.is_empty() || !plan.exclusive.is_empty() {
            let identities = survey.identities.get(connection)?;
            if identities.is_empty() {
                // The client may have no identity that an ACL can name.
                plan.exclusive.clear();
            }
            plan.temporary.extend(&plan.exclusive);
            plan.temporary_entry = Some(survey::temporary_entry(identities));
        }
        let is_public = |&index: &usize| survey::is_public(wanted.znodes[index].acl);
        if plan.exclusive.iter().any(is_public) && survey.identities.add_public_user(connection)? {
            // The entry for the authenticated identities, of which the public user is the only one.
            plan.public_entry = Some(survey::temporary_entry(&[]));
        }

        let action = Action::FinishAcl;
        let last_steps = plan.temporary.iter().map(|&index| Step { action, index });
        plan.steps.extend(last_steps);

        plan.steps.sort_unstable_by_key(|step| match step.action {
            Action::AdvanceSequence if !wanted.znodes[step.index].is_container() => {
                (Action::Create, step.index, step.action)
            }
            action => (action, step.index, action),
        });
        plan.check_requests();
        Ok(plan)
    }

    /// Returns the path that `step` writes.
    pub(super) fn path(&self, step: Step) -> &str {
        match step.action {
            Action::Delete => &self.extras[step.index].0,
            _ => &self.wanted.znodes[step.index].path,
        }
    }

    /// Returns the czxid and the version or ACL version that the znode of `step` must have. A
    /// znode that this plan creates has none yet.
    pub(super) fn expected(&self, step: Step) -> Option<(Zxid, i32)> {
        if step.action == Action::Delete {
            let (_, stat) = &self.extras[step.index];
            return Some((stat.czxid, stat.version));
        }
        match self.states[step.index] {
            LiveState::Present(live) if step.action == Action::SetData => {
                Some((live.czxid, live.version))
            }
            LiveState::Present(live) => Some((live.czxid, live.aversion)),
            LiveState::Missing | LiveState::Unreadable => None,
        }
    }

    fn push(&mut self, action: Action, index: usize) {
        self.steps.push(Step { action, index });
    }

    fn check_parent(&mut self, connection: &Connection) -> Result<(), ConnectionError> {
        let top = self.wanted.znodes.first();
        let Some(parent) = top.and_then(|top| path::parent(&top.path)) else {
            return Ok(());
        };
        for response in connection.read_all(&[read_request(OpCode::Exists, parent)])? {
            if matches!(Lookup::<Stat>::new(&response, parent)?, Lookup::Missing) {
                let obstacle = Obstacle::MissingParent(parent.to_owned());
                self.obstacles.push(obstacle);
            }
        }
        Ok(())
    }

    fn add_znode(&mut self, index: usize, parent: Option<usize>, options: &TargetArgs) {
        let wanted = self.wanted;
        let znode = &wanted.znodes[index];
        let is_ancestor = index < wanted.root_index;
        match self.states[index] {
            _ if znode.is_ephemeral() => {}
            LiveState::Missing => {
                self.push(Action::Create, index);
                if let Some(parent) = parent {
                    self.require_access(parent);
                }
            }
            LiveState::Unreadable if is_ancestor => {}
            LiveState::Unreadable if options.overwrite || options.delete_extra => {
                let obstacle = Obstacle::Unreadable(znode.path.to_string());
                self.obstacles.push(obstacle);
            }
            LiveState::Unreadable => self.unreadable.push(index),
            LiveState::Present(live) => {
                if live.acl == AclMatch::Temporary {
                    self.push(Action::FinishAcl, index);
                }
                if !is_ancestor {
                    self.add_existing(index, live, options);
                }
            }
        }
    }

    fn add_existing(&mut self, index: usize, live: LiveZnode, options: &TargetArgs) {
        let wanted = self.wanted;
        let znode = &wanted.znodes[index];
        let has_other_acl = live.acl.is_conflict();
        let has_hidden_hashes = live.acl == AclMatch::HiddenHashes;
        if has_hidden_hashes && options.overwrite {
            let obstacle = Obstacle::HiddenHashes(znode.path.to_string());
            self.obstacles.push(obstacle);
            return;
        }
        if has_hidden_hashes {
            self.hidden_hashes.push(index);
        }

        if !live.has_other_data && !has_other_acl && !live.is_ephemeral {
            self.unchanged_count += usize::from(!has_hidden_hashes);
        } else if !options.overwrite {
            self.conflicts.push(index);
        } else if live.is_ephemeral {
            let obstacle = Obstacle::LiveEphemeral(znode.path.to_string());
            self.obstacles.push(obstacle);
        } else {
            if live.has_other_data {
                self.push(Action::SetData, index);
            }
            if live.acl == AclMatch::Narrower || has_other_acl && znode.acl == Acl::open() {
                self.push(Action::OpenAcl, index);
            } else if has_other_acl {
                self.push(Action::SetAcl, index);
            }
        }
    }

    /// Records that children of the znode `parent` are created.
    fn require_access(&mut self, parent: usize) {
        let znode = &self.wanted.znodes[parent];
        match self.states[parent] {
            LiveState::Missing if survey::is_open(znode.acl) => {}
            LiveState::Missing => {
                self.temporary.insert(parent);
            }
            LiveState::Present(live) if live.is_ephemeral => {
                if self.guarded_parents.insert(parent) {
                    let obstacle = Obstacle::LiveEphemeral(znode.path.to_string());
                    self.obstacles.push(obstacle);
                }
            }
            LiveState::Present(live) if live.is_open || live.acl == AclMatch::Temporary => {}
            LiveState::Present(_) | LiveState::Unreadable => {
                self.guarded_parents.insert(parent);
            }
        }
    }

    /// Finds the parents whose sequence counter will be lower than it was. New children would sort
    /// before the restored ones, collide with their names, or repeat the numbers of deleted ones.
    fn add_sequences(&mut self, options: &TargetArgs) {
        let wanted = self.wanted;
        let mut created_counts = vec![0_i32; wanted.znodes.len()];
        let mut parents = BTreeSet::new();
        let mut nonempty = BTreeSet::new();
        for (index, parent) in wanted.parent_indexes().enumerate() {
            let Some(parent) = parent else {
                continue;
            };
            let znode = &wanted.znodes[index];
            let is_missing = matches!(self.states[index], LiveState::Missing);
            created_counts[parent] += i32::from(is_missing && !znode.is_ephemeral());
            if !znode.is_ephemeral() && wanted.znodes[parent].is_container() {
                nonempty.insert(parent);
            }
            let old_counter = wanted.znodes[parent].next_sequence;
            if sequence_number(&znode.path).is_some_and(|number| number < old_counter) {
                parents.insert(parent);
            }
        }

        for (index, znode) in wanted.znodes.iter().enumerate() {
            let has_sequential_child = parents.contains(&index);
            let is_requested = options.advance_sequences && index >= wanted.root_index;
            let (mut counter, is_missing) = match self.states[index] {
                _ if znode.is_ephemeral() || !(has_sequential_child || is_requested) => continue,
                _ if znode.is_container() && !nonempty.contains(&index) => continue,
                LiveState::Missing => (0, true),
                LiveState::Present(live) if !live.is_ephemeral => (live.next_sequence, false),
                LiveState::Present(_) | LiveState::Unreadable => continue,
            };

            // The counter must pass the names of sequential children before they are created.
            if !(has_sequential_child && options.advance_sequences) || znode.is_container() {
                counter = counter.saturating_add(created_counts[index]);
            }
            let lag = znode.next_sequence.saturating_sub(counter);

            if is_missing && (has_sequential_child || lag > 0) {
                self.exclusive.insert(index);
            }
            if lag > 0 {
                self.sequence_lags.insert(index, lag.unsigned_abs());
                if options.advance_sequences {
                    self.push(Action::AdvanceSequence, index);
                    self.require_access(index);
                }
            }
        }
    }

    /// Adds the deletes of the subtrees at `roots`, except for ephemerals and their ancestors.
    fn add_deletes(
        &mut self,
        connection: &Connection,
        roots: Vec<String>,
    ) -> Result<(), ConnectionError> {
        let progress = Progress::start("listing extra znodes", None);
        let found = connection.list_subtrees(roots, |count| progress.add(count))?;

        let mut kept_parents = BTreeSet::new();
        self.kept_extra_count = 0;
        for (path, stat) in found.into_iter().rev() {
            match stat {
                None => self.obstacles.push(Obstacle::Unreadable(path)),
                Some(stat) if stat.ephemeral_owner.0 != 0 || kept_parents.remove(&path) => {
                    let parent = path::parent(&path).unwrap_or("/");
                    self.kept_extra_count += usize::from(self.wanted.find(parent).is_some());
                    kept_parents.insert(parent.to_owned());
                }
                Some(stat) => {
                    self.push(Action::Delete, self.extras.len());
                    self.extras.push((path, stat));
                }
            }
        }
        Ok(())
    }

    /// Finds the requests that a server would reject. It closes the connection for an oversized
    /// one, without an error code.
    fn check_requests(&mut self) {
        let mut obstacles = Vec::new();
        for &step in &self.steps {
            let path = || self.path(step).to_owned();
            let request_bytes = execute::request_bytes(self, step);
            let sets_acl = matches!(step.action, Action::Create | Action::SetAcl);
            if request_bytes > self.request_bytes_max {
                obstacles.push(Obstacle::TooLarge {
                    path: path(),
                    request_bytes,
                });
            } else if sets_acl && self.wanted.znodes[step.index].acl.is_empty() {
                obstacles.push(Obstacle::EmptyAcl(path()));
            }
        }
        self.obstacles.append(&mut obstacles);
    }
}

/// Returns the number at the end of `path`, if it could be that of a sequential znode.
fn sequence_number(path: &str) -> Option<i32> {
    let digits = path.get(path.len().checked_sub(SEQUENCE_DIGITS)?..)?;
    let is_number = digits.bytes().all(|byte| byte.is_ascii_digit());
    digits.parse().ok().filter(|_| is_number)
}
