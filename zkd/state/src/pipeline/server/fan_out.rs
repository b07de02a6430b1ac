//! Collects the watch events of one transaction, and sends them to each connection at once.
//!
//! A multi of 1,000 creates under 10,000 watchers has 10,000,000 events. Connections that get the
//! same events form a group, so an event costs one step for each group. A group splits when an
//! event reaches only some of its members.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;

use hashbrown::HashMap;
use hashbrown::hash_map::Entry;
use zkd_proto::ids::{ConnId, Zxid};
use zkd_proto::record::data::perms;

use super::events::{EventBlock, may_receive_event};
use crate::auth::{AuthConfig, Ids, ParsedAcl};
use crate::pipeline::connection::state::ConnectionState;
use crate::pipeline::output::REFERENCE_BYTES;
use crate::pipeline::{ServerCnxn, reply};
use crate::tree::EventKind;

/// The events of one transaction, and the connections whose watches they have fired.
#[derive(Default)]
pub(super) struct EventFanOut {
    /// All events, encoded.
    bytes: Vec<u8>,
    recipients: Vec<Recipient>,
    /// Index of each connection in `recipients`.
    by_conn: HashMap<ConnId, usize>,
    groups: Vec<Group>,
    /// The current selection, and the one before it. The events of a znode and of its parent
    /// alternate.
    selections: [Selection; 2],
}

struct Recipient {
    cnxn: Arc<ServerCnxn>,
    ids: Ids,
    group: usize,
}

/// Connections that get the same events.
#[derive(Default)]
struct Group {
    /// The events, as ranges of [`EventFanOut::bytes`].
    ranges: Vec<Range<usize>>,
    event_count: u64,
    member_count: usize,
}

/// The connections that get an event.
#[derive(Default)]
struct Selection {
    watchers: Vec<ConnId>,
    /// The ACL that has filtered `watchers`; `None` if everyone may read the znode.
    acl: Option<Arc<ParsedAcl>>,
    /// The groups whose members all get the event.
    groups: Vec<usize>,
    reader_count: u64,
}

impl Selection {
    fn is_for(&self, watchers: &[ConnId], acl: Option<&Arc<ParsedAcl>>) -> bool {
        self.acl.as_ref().map(Arc::as_ptr) == acl.map(Arc::as_ptr) && self.watchers == watchers
    }
}

impl EventFanOut {
    /// Selects those `watchers` that may read a znode with `acl` for the next event, and returns
    /// their number.
    pub(super) fn select_readers(
        &mut self,
        watchers: &[ConnId],
        acl: &Arc<ParsedAcl>,
        connections: &BTreeMap<ConnId, Arc<ServerCnxn>>,
        auth: &AuthConfig,
    ) -> u64 {
        let filter = Some(acl).filter(|acl| !acl.is_open_for(perms::READ));
        if !self.selections[0].is_for(watchers, filter) {
            self.selections.swap(0, 1);
        }
        if self.selections[0].is_for(watchers, filter) {
            return self.selections[0].reader_count;
        }

        let mut readers = Vec::with_capacity(watchers.len());
        for &conn in watchers {
            if let Some(index) = self.find_or_add_recipient(conn, connections)
                && may_receive_event(auth, acl, &self.recipients[index].ids)
            {
                readers.push(index);
            }
        }

        self.selections[0] = Selection {
            watchers: watchers.to_vec(),
            acl: filter.cloned(),
            groups: self.split_groups(&readers),
            reader_count: readers.len() as u64,
        };
        self.selections[0].reader_count
    }

    /// Returns the index of `conn` among the recipients, or `None` if it has closed.
    fn find_or_add_recipient(
        &mut self,
        conn: ConnId,
        connections: &BTreeMap<ConnId, Arc<ServerCnxn>>,
    ) -> Option<usize> {
        let vacancy = match self.by_conn.entry(conn) {
            Entry::Occupied(entry) => return Some(*entry.get()),
            Entry::Vacant(vacancy) => vacancy,
        };
        let cnxn = Arc::clone(connections.get(&conn)?);
        let ids = Arc::clone(&cnxn.state().session.ids);

        // The first group has the connections without an event so far.
        if self.groups.is_empty() {
            self.groups.push(Group::default());
        }
        self.groups[0].member_count += 1;
        self.recipients.push(Recipient {
            cnxn,
            ids,
            group: 0,
        });
        Some(*vacancy.insert(self.recipients.len() - 1))
    }

    /// Gives `readers` groups without other members, and returns these groups.
    fn split_groups(&mut self, readers: &[usize]) -> Vec<usize> {
        let mut counts = BTreeMap::<usize, usize>::new();
        for run in readers.chunk_by(|a, b| self.recipients[*a].group == self.recipients[*b].group) {
            *counts.entry(self.recipients[run[0]].group).or_default() += run.len();
        }

        let mut selected = Vec::with_capacity(counts.len());
        let mut successors = BTreeMap::new();
        for (index, count) in counts {
            let group = &mut self.groups[index];
            if count == group.member_count && index != 0 {
                selected.push(index);
                continue;
            }

            group.member_count -= count;
            let part = Group {
                ranges: group.ranges.clone(),
                event_count: group.event_count,
                member_count: count,
            };
            let part_index = self.groups.len();
            self.groups.push(part);
            selected.push(part_index);
            successors.insert(index, part_index);
        }

        if !successors.is_empty() {
            for &reader in readers {
                let group = &mut self.recipients[reader].group;
                *group = successors.get(group).copied().unwrap_or(*group);
            }
            // The members of a new group still belong to the other selection.
            let other = &mut self.selections[1].groups;
            let parts = Vec::from_iter(
                other
                    .iter()
                    .filter_map(|group| successors.get(group).copied()),
            );
            other.extend(parts);
        }
        selected
    }

    /// Adds an event for the selected readers, and returns its size in bytes.
    pub(super) fn push_event(&mut self, kind: EventKind, path: &str, zxid: Zxid) -> usize {
        let start = self.bytes.len();
        reply::append_watch_event(&mut self.bytes, kind, path, zxid);
        let end = self.bytes.len();

        for &index in &self.selections[0].groups {
            let group = &mut self.groups[index];
            group.event_count += 1;
            match group.ranges.last_mut() {
                Some(last) if last.end == start => last.end = end,
                _ => group.ranges.push(start..end),
            }
        }
        end - start
    }

    /// Appends the events to the outputs. Calls `on_sent` with each connection that gets any, and
    /// with their number.
    pub(super) fn send(
        mut self,
        block: &mut EventBlock<'_>,
        mut on_sent: impl FnMut(&Arc<ServerCnxn>, &mut ConnectionState, u64),
    ) {
        let groups = &self.groups;
        let recipient_count = self.recipients.len();
        let needs_copy = Vec::from_iter(groups.iter().map(Group::needs_own_copy));
        self.recipients
            .sort_by_key(|recipient| (needs_copy[recipient.group], recipient.group));

        // The groups without a copy of their own come first, and share all events.
        block.push_encoded([&self.bytes[..]]);
        for members in self.recipients.chunk_by(|a, b| a.group == b.group) {
            let group = &groups[members[0].group];
            let has_own_copy = needs_copy[members[0].group];
            if has_own_copy {
                block.push_encoded(group.ranges.iter().map(|range| &self.bytes[range.clone()]));
            }

            for Recipient { cnxn, .. } in members {
                let mut state = cnxn.state_mut();
                state.on_watch_fired();
                if state.is_output_finished() || group.event_count == 0 {
                    continue;
                }

                if has_own_copy {
                    block.append_to(&mut state.output, members.len());
                } else {
                    for range in &group.ranges {
                        block.append_range_to(&mut state.output, range.clone(), recipient_count);
                    }
                }
                on_sent(cnxn, &mut state, group.event_count);
            }
        }
    }
}

impl Group {
    /// Returns true if a contiguous copy of the group's events takes less memory than the
    /// references to their ranges that it saves.
    fn needs_own_copy(&self) -> bool {
        let bytes: usize = self.ranges.iter().map(Range::len).sum();
        bytes < self.member_count * self.ranges.len().saturating_sub(1) * REFERENCE_BYTES
    }
}
