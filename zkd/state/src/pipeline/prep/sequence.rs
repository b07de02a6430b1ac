//! Sequence numbers after 2147483647. Those of persistent znodes continue from -2147483648, as
//! ZooKeeper's guide specifies. An ephemeral znode gets none, because locks and elections depend on
//! the order.
//!
//! The counter is the parent's stored cversion, which the tree only ever raises, so it stays
//! at 2147483647. It must stay there, or trees and digests would differ in a mixed ensemble. An
//! Apache leader therefore hands out 2147483647 repeatedly; a zkd leader continues counting in
//! memory.
//!
//! A new leader continues after the highest number among the existing children, with negative
//! numbers ordered after positive ones. The requested prefix determines whether a dash in a child's
//! name is a minus sign or part of the prefix.

use hashbrown::HashMap;
use zkd_proto::error::ErrorCode;
use zkd_proto::ids::SessionId;
use zkd_proto::log;

use super::operation::CreateMode;
use crate::tree::{DataTree, NodeRef, SequenceCounter};

/// Highest sequence number that the stored cversion can represent.
const CVERSION_MAX: i32 = i32::MAX;

/// Warns if the `counter` of `parent` is near its limit, and rejects an ephemeral sequential create
/// of `session` at the limit.
#[inline]
pub(super) fn check_counter(
    counter: SequenceCounter,
    parent: &str,
    mode: CreateMode,
    session: SessionId,
) -> Result<(), ErrorCode> {
    let is_rejected = mode.ephemeral && mode.sequential && counter.is_exhausted();
    if (is_rejected || counter.is_warning_due())
        && let Some(warning) = counter.warning(parent)
    {
        log::warn!(peer = %session, "{warning}");
    }
    if is_rejected {
        return Err(ErrorCode::BadArguments);
    }
    Ok(())
}

/// Next sequence number of each parent whose cversion has reached its maximum.
#[derive(Debug, Default)]
pub(super) struct OverflowSequences {
    next: HashMap<String, i32>,
}

impl OverflowSequences {
    /// Returns the sequence number for a new child of `parent` whose name starts with `prefix`.
    /// After an overflow, numbers taken by a failed multi are skipped; no client has seen them.
    pub(super) fn next_number(
        &mut self,
        cversion: i32,
        tree: &DataTree,
        parent: &str,
        prefix: &str,
    ) -> i32 {
        if cversion != CVERSION_MAX {
            return cversion;
        }

        let next = match self.next.get_mut(parent) {
            Some(next) => next,
            None => {
                log::warn!(
                    parent,
                    "the sequence counter of this znode has overflowed: persistent children get \
                     negative numbers, which queue recipes may sort wrongly; delete and recreate \
                     the znode while it is unused"
                );
                let next = next_after_children(tree, parent, prefix);
                self.next.entry(parent.to_owned()).or_insert(next)
            }
        };

        let number = *next;
        *next = number.wrapping_add(1);
        number
    }
}

/// Returns the number after the highest one among the children, or [`CVERSION_MAX`] if no child has
/// reached it.
fn next_after_children(tree: &DataTree, parent: &str, prefix: &str) -> i32 {
    let after_dash = prefix.ends_with('-');
    let children = tree.node(parent).into_iter().flat_map(NodeRef::children);
    children
        .filter_map(|name| parse_suffix(name, after_dash))
        .map(i32::cast_unsigned)
        .filter(|number| *number >= CVERSION_MAX.cast_unsigned())
        .max()
        .map_or(CVERSION_MAX, |highest| {
            highest.wrapping_add(1).cast_signed()
        })
}

/// Parses the `%010d` suffix of `name`. `after_dash` means that the prefix ends with a dash, which
/// is then not a minus sign.
fn parse_suffix(name: &str, after_dash: bool) -> Option<i32> {
    let digits = name.len() - name.trim_end_matches(|c: char| c.is_ascii_digit()).len();
    let (before, digits) = name.split_at(name.len() - digits.min(10));
    let value: i64 = digits.parse().ok()?;
    let negative = before
        .strip_suffix('-')
        .filter(|before| !after_dash || before.ends_with('-'));
    match (negative, digits.len()) {
        (Some(_), 9) => i32::try_from(-value).ok(),
        (Some(_), 10) if value >= 1_000_000_000 => i32::try_from(-value).ok(),
        (_, 10) => i32::try_from(value).ok(),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_sequence_suffixes() {
        for (name, after_dash, expected) in [
            ("n-0000000007", true, Some(7)),
            ("n-2147483647", true, Some(i32::MAX)),
            ("n--2147483648", true, Some(i32::MIN)),
            ("n--000000001", true, Some(-1)),
            ("__lock__2147483647", false, Some(i32::MAX)),
            ("__lock__-2147483648", false, Some(i32::MIN)),
            ("__lock__-999999999", false, Some(-999_999_999)),
            ("__lock__-0000000007", false, Some(7)),
            ("9999999999", false, None),
            ("-12", false, None),
            ("é", false, None),
            ("", false, None),
        ] {
            assert_eq!(parse_suffix(name, after_dash), expected, "{name}");
        }
    }
}
