//! Traces a failed check to a known loss of transactions that its witness does not name.
//!
//! After a loss, the znodes that the missing transactions had changed are in an older state, so
//! later operations on them break further rules. A violation on any other znode, one from before
//! the loss, and a value that no client wrote are no consequences.

use std::collections::BTreeSet;
use std::fs::File;
use std::io::{BufRead, BufReader};

use serde_json::Value;
use zkd_proto::ids::Zxid;
use zklab_check::history::HistoryLine;
use zklab_check::{Rule, logs};
use zklab_scenario::{CheckResult, RunDir};

use super::{Evidence, zxids};

/// Consecutive transactions that a server, or the whole ensemble, has lost.
pub(super) struct MissingTxns {
    after: Zxid,
    /// The znodes that these transactions changed.
    paths: BTreeSet<String>,
}

/// Returns the paths in a description of a transaction or of a violation.
fn paths_in(text: &str) -> impl Iterator<Item = &str> {
    text.split([' ', ',', ';', ':', '`'])
        .filter(|word| word.starts_with('/'))
}

impl MissingTxns {
    /// Reads the transactions between two zxids from the logs that have them, and from the history.
    pub(super) fn read(evidence: &Evidence<'_>, (after, before): (Zxid, Zxid)) -> Self {
        let (dir, mut paths) = (&evidence.run_dir.dir, BTreeSet::new());
        let is_missing = |zxid| after < zxid && zxid < before;
        for node in &evidence.nodes {
            let data_dir = RunDir::saved_data_dir(dir, node);
            let log = logs::read(node, &data_dir, |txn| is_missing(txn.header.zxid));
            for txn in log.unwrap_or_default().txns {
                paths.extend(paths_in(&txn.what).map(str::to_owned));
            }
        }
        let history = File::open(dir.join("history.ndjson")).into_iter();
        for line in history.flat_map(|file| BufReader::new(file).lines().map_while(Result::ok)) {
            if let Ok(Some(HistoryLine::Op(op))) = HistoryLine::decode(line.as_bytes())
                && op.kind.is_write()
                && is_missing(op.zxid)
            {
                let parts = op.parts.iter().map(|part| part.path);
                paths.extend(parts.chain(op.made.or(op.path)).map(str::to_owned));
            }
        }
        Self { after, paths }
    }

    /// Returns true if the violation that `check` shows can follow from this loss.
    pub(super) fn explains(&self, check: &CheckResult) -> bool {
        let field = |key| {
            check
                .witness
                .iter()
                .filter_map(move |line| line.get(key)?.as_str())
        };
        let is_invented = |line: &Value| {
            line["op"] == "get" && line["out"] == "ok" && line["val"].as_u64().unwrap_or(0) == 0
        };
        let mut named = field("z").chain([&*check.message]).flat_map(zxids);

        // A list of children, a sequence number and a whole `Stat` depend on all znodes that start
        // with the path. The outcome of a `tree` operation also depends on the parent.
        let has_field = |key| check.witness.iter().any(|line| line.get(key).is_some());
        let is_prefix = check.rule == Rule::Sequences.name()
            || field("op").any(|op| op == "children")
            || has_field("cv")
            || has_field("as");
        let is_changed = |path: &str| {
            let parent = path
                .rsplit_once('/')
                .map(|(parent, _)| parent)
                .filter(|_| has_field("as"));
            self.paths.iter().any(|changed| {
                changed == path
                    || is_prefix && changed.starts_with(path)
                    || Some(changed.as_str()) == parent
            })
        };

        Rule::ALL.iter().any(|rule| rule.name() == check.rule)
            && !check.witness.iter().any(is_invented)
            && named.any(|zxid| zxid > self.after)
            && field("path")
                .chain(paths_in(&check.message))
                .any(is_changed)
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn only_a_later_violation_on_a_changed_znode_is_a_consequence() {
        let loss = MissingTxns {
            after: Zxid(5),
            paths: ["/a/b".to_owned()].into(),
        };
        for (rule, op, path, zxid, value, is_consequence) in [
            ("reads", "get", "/a/b", "0x6", 1, true),
            ("reads", "get", "/a/b", "0x5", 1, false),
            ("reads", "get", "/a/b", "0x6", 0, false),
            ("reads", "get", "/a", "0x6", 1, false),
            ("reads", "children", "/a", "0x6", 0, true),
            ("errors", "get", "/a/b", "0x6", 1, false),
        ] {
            let line = json!({"op": op, "path": path, "z": zxid, "val": value, "out": "ok"});
            let check = json!({"rule": rule, "verdict": "fail", "count": 1, "ms": 0, "message": "",
                "witness": [line]});
            assert_eq!(
                loss.explains(&serde_json::from_value(check).unwrap()),
                is_consequence,
                "{line}"
            );
        }
    }
}
