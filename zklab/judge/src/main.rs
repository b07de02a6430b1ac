//! Independent linearizability checker. Reads the output of `zklab check --export` from standard
//! input, and prints `ok`, `illegal KEY` or `unknown KEY`.
//!
//! The model is a single znode. porcupine searches for an order of the calls that explains all
//! responses.

use std::collections::BTreeMap;
use std::time::Duration;

use porcupine_rs::{CheckResult, Model, Operation, check_operations_timeout};
use serde::Deserialize;

/// Time limit for the search on one znode.
const PATIENCE: Duration = Duration::from_secs(5);

#[derive(Clone, Debug, Deserialize)]
struct Call {
    client: u32,
    key: String,
    f: String,
    call: i64,
    r#return: Option<i64>,
    result: String,
    value: Option<u32>,
    expected: Option<i32>,
    version: Option<i32>,
    owner: Option<u32>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
struct Znode {
    value: Option<u32>,
    version: i32,
    owner: Option<u32>,
}

impl Model for Znode {
    type State = Option<Self>;
    type Op = Call;
    type Metadata = ();

    fn init() -> Option<Self> {
        None
    }

    fn step(&before: &Option<Self>, call: &Call) -> (bool, Option<Self>) {
        let Call { value, owner, .. } = *call;
        let (result, after) = match (call.f.as_str(), before) {
            ("create", None) => (
                "ok",
                Some(Self {
                    value,
                    version: 0,
                    owner,
                }),
            ),
            ("create", Some(_)) => ("exists", before),
            (_, None) => ("no-node", None),
            (_, Some(node)) if call.expected.is_some_and(|version| version != node.version) => {
                ("bad-version", before)
            }
            ("set", Some(node)) => (
                "ok",
                Some(Self {
                    value,
                    version: node.version + 1,
                    ..node
                }),
            ),
            ("delete", _) => ("ok", None),
            ("expire", Some(node)) if node.owner == owner => ("ok", None),
            _ => ("ok", before),
        };
        let shows = after.filter(|_| result == "ok").is_none_or(|node| {
            call.version.is_none_or(|version| version == node.version)
                && (value.is_none() || value == node.value)
        });
        // A call that never returned and never took effect can be linearized after all other calls.
        (
            call.result == "unknown" || call.result == result && shows,
            after,
        )
    }
}

fn main() -> Result<(), serde_json::Error> {
    let mut znodes: BTreeMap<String, Vec<Operation<Znode>>> = BTreeMap::new();
    for call in serde_json::Deserializer::from_reader(std::io::stdin().lock()).into_iter() {
        let call: Call = call?;
        znodes.entry(call.key.clone()).or_default().push(Operation {
            client_id: Some(call.client),
            call_time: call.call,
            return_time: call.r#return.unwrap_or(i64::MAX),
            op: call,
            metadata: None,
        });
    }
    let mut verdict = "ok".to_owned();
    for (key, calls) in znodes {
        match check_operations_timeout(&calls, PATIENCE) {
            CheckResult::Ok => {}
            CheckResult::Unknown => verdict = format!("unknown {key}"),
            CheckResult::Illegal => {
                verdict = format!("illegal {key}");
                break;
            }
        }
    }
    println!("{verdict}");
    Ok(())
}
