//! Tests that a server that serves its clients does not fail a case by a late status response.

use super::{LabFixture, assert_not_failed, relayed_server};

/// Delays `mntr` by the seconds in the file `delay`, once that exists.
const DELAY_STATUS: &str = r#"
async def before_request(data, client):
    if data.startswith(b"mntr") and os.path.exists(DIR + "/delay"):
        await asyncio.sleep(float(open(DIR + "/delay").read()))
"#;

/// Runs a case whose servers answer `mntr` this many seconds late.
fn run_with_delay(seconds: f64) -> (i32, String) {
    let lab = LabFixture::new();
    let server = relayed_server::write(&lab, DELAY_STATUS);
    lab.file("next", &seconds.to_string());
    let scenario = r#"name = "late"
lab = { nodes = 2, net = "loopback" }
load = { clients = 1, rate = 50, via = "own" }
step = [{ exec = "mv next delay" }]
final = { then = ["all serve within 20s", "digest equal within 8s"] }"#;
    lab.file("late.toml", scenario);
    lab.run(&["run", "late.toml", "--server", &server])
}

#[test]
fn late_status_is_awaited() {
    let result = run_with_delay(1.3);
    assert!(!result.1.contains("digest"), "{result:?}");
    assert_not_failed(&result);
}

#[test]
fn missing_status_leaves_the_case_inconclusive() {
    let (code, text) = run_with_delay(600.0);
    assert!(code == 4 && text.contains("digest"), "exit {code}\n{text}");
}
