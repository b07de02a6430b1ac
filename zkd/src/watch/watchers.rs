//! The watchers of one path.

use std::collections::BTreeMap;
use std::iter;

use crate::ids::ConnId;

use super::DATA_TABLE;

/// One connection's watches on one path.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Mark {
    /// Index of the path in the connection's list of watched paths.
    pub(super) place: u32,
    /// Bit mask of the watch modes. A registration with no bits is never stored.
    pub(super) bits: u8,
}

/// The connections that watch a path, optimized for the common case of one watcher.
#[derive(Debug, Default)]
pub(super) enum Watchers {
    #[default]
    Nobody,
    One(ConnId, Mark),
    Many(Box<Crowd>),
}

/// Two or more watchers of a path, ordered by connection id.
#[derive(Debug, Default)]
pub(super) struct Crowd {
    marks: BTreeMap<ConnId, Mark>,
    /// Number of watchers in the data table.
    data: usize,
}

impl Watchers {
    pub(super) fn is_empty(&self) -> bool {
        matches!(self, Self::Nobody)
    }

    /// Returns the number of watchers in the data table.
    pub(super) fn data(&self) -> usize {
        match self {
            Self::Nobody => 0,
            Self::One(_, mark) => usize::from(mark.bits & DATA_TABLE != 0),
            Self::Many(crowd) => crowd.data,
        }
    }

    pub(super) fn mark(&self, conn: ConnId) -> Option<Mark> {
        match self {
            Self::One(one, mark) if *one == conn => Some(*mark),
            Self::Many(crowd) => crowd.marks.get(&conn).copied(),
            _ => None,
        }
    }

    pub(super) fn bits(&self, conn: ConnId) -> u8 {
        self.mark(conn).map_or(0, |mark| mark.bits)
    }

    /// Returns the connections and their watch bits, ordered by connection id.
    pub(super) fn iter(&self) -> impl Iterator<Item = (ConnId, u8)> {
        let (one, many) = match self {
            Self::Nobody => (None, None),
            Self::One(conn, mark) => (Some((*conn, mark.bits)), None),
            Self::Many(crowd) => (None, Some(crowd.marks.iter())),
        };
        let many = many.into_iter().flatten();
        iter::chain(one, many.map(|(conn, mark)| (*conn, mark.bits)))
    }

    /// Sets the registration of a connection, or removes it if it has no bits.
    pub(super) fn set(&mut self, conn: ConnId, mark: Mark) {
        match self {
            Self::Nobody if mark.bits != 0 => *self = Self::One(conn, mark),
            Self::One(one, there) if *one == conn => {
                if mark.bits == 0 {
                    *self = Self::Nobody;
                } else {
                    *there = mark;
                }
            }
            Self::One(one, there) if mark.bits != 0 => {
                let mut crowd = Box::<Crowd>::default();
                crowd.set(*one, *there);
                crowd.set(conn, mark);
                *self = Self::Many(crowd);
            }
            Self::Many(crowd) => {
                crowd.set(conn, mark);
                if crowd.marks.is_empty() {
                    *self = Self::Nobody;
                }
            }
            Self::Nobody | Self::One(..) => {}
        }
    }

    /// Updates the index of this path in the list of the watching connection `conn`.
    pub(super) fn set_place(&mut self, conn: ConnId, place: u32) {
        match self {
            Self::One(one, mark) if *one == conn => mark.place = place,
            Self::Many(crowd) => {
                if let Some(mark) = crowd.marks.get_mut(&conn) {
                    mark.place = place;
                }
            }
            _ => {}
        }
    }
}

impl Crowd {
    fn set(&mut self, conn: ConnId, mark: Mark) {
        let in_data = |mark: Mark| usize::from(mark.bits & DATA_TABLE != 0);
        let before = if mark.bits == 0 {
            self.marks.remove(&conn)
        } else {
            self.marks.insert(conn, mark)
        };
        self.data = self.data + in_data(mark) - before.map_or(0, in_data);
    }
}
