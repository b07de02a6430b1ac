//! The watchers of one path.

use std::collections::BTreeMap;
use std::iter;

use super::DATA_TABLE;
use crate::ids::ConnId;

/// One connection's watches on one path.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Registration {
    /// Index of the path in the connection's list of watched paths.
    pub(super) index_in_conn_paths: u32,
    /// Bit mask of the watch modes. A registration with no bits is never stored.
    pub(super) bits: u8,
}

/// The connections that watch a path, optimized for the common case of one watcher.
#[derive(Debug, Default)]
pub(super) enum Watchers {
    #[default]
    Empty,
    One(ConnId, Registration),
    Many(Box<WatcherSet>),
}

/// Two or more watchers of a path, ordered by connection id.
#[derive(Debug, Default)]
pub(super) struct WatcherSet {
    by_conn: BTreeMap<ConnId, Registration>,
    /// Number of watchers in the data table.
    data_count: usize,
}

impl Watchers {
    pub(super) fn is_empty(&self) -> bool {
        matches!(self, Self::Empty)
    }

    /// Returns the number of watchers in the data table.
    pub(super) fn data_count(&self) -> usize {
        match self {
            Self::Empty => 0,
            Self::One(_, entry) => usize::from(entry.bits & DATA_TABLE != 0),
            Self::Many(group) => group.data_count,
        }
    }

    pub(super) fn registration(&self, conn: ConnId) -> Option<Registration> {
        match self {
            Self::One(one, entry) if *one == conn => Some(*entry),
            Self::Many(group) => group.by_conn.get(&conn).copied(),
            _ => None,
        }
    }

    pub(super) fn bits(&self, conn: ConnId) -> u8 {
        self.registration(conn).map_or(0, |mark| mark.bits)
    }

    /// Returns the connections and their watch bits, ordered by connection id.
    pub(super) fn iter(&self) -> impl Iterator<Item = (ConnId, u8)> {
        let (one, many) = match self {
            Self::Empty => (None, None),
            Self::One(conn, entry) => (Some((*conn, entry.bits)), None),
            Self::Many(group) => (None, Some(group.by_conn.iter())),
        };
        let many = many.into_iter().flatten();
        iter::chain(one, many.map(|(conn, entry)| (*conn, entry.bits)))
    }

    /// Sets the registration of a connection, or removes it if it has no bits.
    pub(super) fn set(&mut self, conn: ConnId, entry: Registration) {
        match self {
            Self::Empty if entry.bits != 0 => *self = Self::One(conn, entry),
            Self::One(watcher, existing) if *watcher == conn => {
                if entry.bits == 0 {
                    *self = Self::Empty;
                } else {
                    *existing = entry;
                }
            }
            Self::One(watcher, existing) if entry.bits != 0 => {
                let mut group = Box::<WatcherSet>::default();
                group.set(*watcher, *existing);
                group.set(conn, entry);
                *self = Self::Many(group);
            }
            Self::Many(group) => {
                group.set(conn, entry);
                if group.by_conn.is_empty() {
                    *self = Self::Empty;
                }
            }
            Self::Empty | Self::One(..) => {}
        }
    }

    /// Updates the index of this path in the list of the watching connection `conn`.
    pub(super) fn set_list_index(&mut self, conn: ConnId, list_index: u32) {
        match self {
            Self::One(one, entry) if *one == conn => entry.index_in_conn_paths = list_index,
            Self::Many(group) => {
                if let Some(entry) = group.by_conn.get_mut(&conn) {
                    entry.index_in_conn_paths = list_index;
                }
            }
            _ => {}
        }
    }
}

impl WatcherSet {
    fn set(&mut self, conn: ConnId, entry: Registration) {
        let in_data = |entry: Registration| usize::from(entry.bits & DATA_TABLE != 0);
        let before = if entry.bits == 0 {
            self.by_conn.remove(&conn)
        } else {
            self.by_conn.insert(conn, entry)
        };
        self.data_count = self.data_count + in_data(entry) - before.map_or(0, in_data);
    }
}
