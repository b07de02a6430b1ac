//! Rules that select the messages to drop or hold.

use super::MessageType;
use super::scan::MessageHeader;

/// Rule that selects messages between servers to drop or hold.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MessageRule {
    /// Id of the rule, chosen by the caller.
    pub id: u32,
    /// Type of message to match.
    pub name: MessageType,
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
pub(super) struct ActiveRule {
    pub(super) rule: MessageRule,
    /// Number of matching messages per link.
    match_counts_by_link: Vec<((usize, usize), u32)>,
    withheld: u32,
}

impl ActiveRule {
    pub(super) fn new(rule: MessageRule) -> Self {
        Self {
            rule,
            match_counts_by_link: Vec::new(),
            withheld: 0,
        }
    }

    /// Returns true if the rule can still withhold a message on this link.
    pub(super) fn applies_to(&self, from: usize, to: usize) -> bool {
        self.withheld < self.rule.count
            && self.rule.from.contains(&from)
            && self.rule.to.contains(&to)
    }

    /// Counts a message and returns true if the rule withholds it.
    pub(super) fn count_and_decide_withhold(
        &mut self,
        from: usize,
        to: usize,
        header: &MessageHeader,
    ) -> bool {
        let is_match = header.message_type == self.rule.name
            && self.rule.zxid.is_none_or(|zxid| zxid == header.zxid)
            && self.applies_to(from, to);
        if !is_match {
            return false;
        }

        let link = (from, to);
        let counts = &mut self.match_counts_by_link;
        let index = match counts.iter().position(|(other, _)| *other == link) {
            Some(index) => index,
            None => {
                counts.push((link, 0));
                counts.len() - 1
            }
        };
        let (_, count) = &mut counts[index];
        *count += 1;

        let withhold = *count >= self.rule.nth;
        if withhold {
            self.withheld += 1;
        }
        withhold
    }
}

#[cfg(test)]
mod tests {
    use zkd_proto::record::quorum::packet::{ACK, PROPOSAL};

    use super::*;

    #[test]
    fn rule_counts_per_link_and_stops_at_count() {
        let rule = MessageRule {
            id: 1,
            name: MessageType::Packet(PROPOSAL),
            from: vec![0],
            to: vec![1, 2],
            zxid: None,
            nth: 2,
            count: 2,
            hold: true,
        };
        let mut active = ActiveRule::new(rule);
        let head = |kind, zxid| MessageHeader {
            message_type: MessageType::Packet(kind),
            zxid,
        };
        let proposal = head(PROPOSAL, 7);
        assert!(!active.count_and_decide_withhold(0, 1, &proposal));
        assert!(
            !active.count_and_decide_withhold(0, 2, &proposal),
            "the first on its link"
        );
        assert!(
            !active.count_and_decide_withhold(0, 1, &head(ACK, 7)),
            "another message"
        );
        assert!(
            !active.count_and_decide_withhold(1, 0, &proposal),
            "another link"
        );
        assert!(active.count_and_decide_withhold(0, 1, &proposal));
        assert!(active.applies_to(0, 2));
        assert!(active.count_and_decide_withhold(0, 2, &proposal));
        assert!(
            !active.count_and_decide_withhold(0, 2, &proposal),
            "the count of 2 is exhausted"
        );
        assert!(!active.applies_to(0, 1));
        active.rule.zxid = Some(9);
        active.rule.count = 3;
        assert!(
            !active.count_and_decide_withhold(0, 1, &proposal)
                && active.count_and_decide_withhold(0, 1, &head(PROPOSAL, 9))
        );
    }
}
