//! Tests one run directory of each release, from `testdata/releases`.

use super::*;
use crate::artifacts::read::RunData;

#[test]
fn run_of_each_release_keeps_its_verdict_and_has_an_account() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("testdata/releases");
    let mut text = String::new();
    for release in 1..=8 {
        let dir = root.join(format!("0.{release}"));
        let record = recompute_verdict(&dir).unwrap();
        text += &format!(
            "0.{release}: {} (exit {}) {}\n",
            record.verdict, record.exit, record.message
        );
        for result in &record.expects {
            text += &format!("  {}: {}\n", result.describe(), result.ok);
        }

        let account = RunData::read(&dir).unwrap().run.account.unwrap();
        text += &format!("  {}\n", account.summary().join("; "));
    }
    zkd_proto::golden::assert_golden(root.join("verdicts.txt"), &text);
}
