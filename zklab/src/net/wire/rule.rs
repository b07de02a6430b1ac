//! Rules that select the messages to drop or hold.

use super::Name;
use super::scan::Head;

/// Rule that selects messages between servers to drop or hold.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Rule {
    /// Id of the rule, chosen by the caller.
    pub id: u32,
    /// Type of message to match.
    pub name: Name,
    /// Node indexes of the senders to match.
    pub from: Vec<usize>,
    /// Node indexes of the receivers to match.
    pub to: Vec<usize>,
    /// If set, match only messages with this zxid.
    pub zxid: Option<i64>,
    /// Start at the n-th matching message on each link, counting from 1 since the rule was added.
    pub nth: u32,
    /// Total number of messages to withhold. Each one blocks the rest of its connection in that
    /// direction.
    pub count: u32,
    /// If true, withheld messages are delivered when the rule is removed. Otherwise they are
    /// dropped.
    pub hold: bool,
}

/// Active rule with its match counters.
#[derive(Clone, Debug)]
pub(super) struct Armed {
    pub(super) rule: Rule,
    /// Number of matching messages per link.
    seen: Vec<((usize, usize), u32)>,
    caught: u32,
}

impl Armed {
    pub(super) fn new(rule: Rule) -> Self {
        Self {
            rule,
            seen: Vec::new(),
            caught: 0,
        }
    }

    /// Returns true if the rule can still withhold a message on this link.
    pub(super) fn concerns(&self, from: usize, to: usize) -> bool {
        self.caught < self.rule.count
            && self.rule.from.contains(&from)
            && self.rule.to.contains(&to)
    }

    /// Counts a message and returns true if the rule withholds it.
    pub(super) fn catches(&mut self, from: usize, to: usize, head: &Head) -> bool {
        let fits = head.name == self.rule.name
            && self.rule.zxid.is_none_or(|zxid| zxid == head.zxid)
            && self.concerns(from, to);
        if !fits {
            return false;
        }
        let link = (from, to);
        let place = match self.seen.iter().position(|(other, _)| *other == link) {
            Some(place) => place,
            None => {
                self.seen.push((link, 0));
                self.seen.len() - 1
            }
        };
        let seen = &mut self.seen[place].1;
        *seen += 1;
        let caught = *seen >= self.rule.nth;
        self.caught += u32::from(caught);
        caught
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use zkd::record::quorum::packet::{ACK, PROPOSAL};

    #[test]
    fn a_rule_counts_on_each_link_and_catches_so_many() {
        let rule = Rule {
            id: 1,
            name: Name::Packet(PROPOSAL),
            from: vec![0],
            to: vec![1, 2],
            zxid: None,
            nth: 2,
            count: 2,
            hold: true,
        };
        let mut armed = Armed::new(rule);
        let head = |kind, zxid| Head {
            name: Name::Packet(kind),
            zxid,
        };
        let proposal = head(PROPOSAL, 7);
        assert!(!armed.catches(0, 1, &proposal));
        assert!(!armed.catches(0, 2, &proposal), "the first on its link");
        assert!(!armed.catches(0, 1, &head(ACK, 7)), "another message");
        assert!(!armed.catches(1, 0, &proposal), "another link");
        assert!(armed.catches(0, 1, &proposal));
        assert!(armed.concerns(0, 2));
        assert!(armed.catches(0, 2, &proposal));
        assert!(!armed.catches(0, 2, &proposal), "the count of 2 is exhausted");
        assert!(!armed.concerns(0, 1));
        armed.rule.zxid = Some(9);
        armed.rule.count = 3;
        assert!(!armed.catches(0, 1, &proposal) && armed.catches(0, 1, &head(PROPOSAL, 9)));
    }
}
