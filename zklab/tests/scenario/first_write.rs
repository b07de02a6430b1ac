//! Tests what `zklab up` does if its first write fails.

use super::{LabFixture, relayed_server};

/// Pauses the first server that gets a request with the bytes `REQUEST`, until the lab has given it up.
const PAUSE_FIRST_LEADER: &str = r#"
async def before_request(data, client):
    if REQUEST in data and not os.path.exists(DIR + "/paused"):
        open(DIR + "/paused", "x")
        os.kill(os.getppid(), signal.SIGSTOP)
        await client.read()
        os.kill(os.getppid(), signal.SIGCONT)
        raise EOFError
"#;

/// Pauses each server that gets the lab's first write, in the same way.
const PAUSE_EVERY_LEADER: &str = r#"
async def before_request(data, client):
    if b"/zklab-ready" in data:
        os.kill(os.getppid(), signal.SIGSTOP)
        await client.read()
        os.kill(os.getppid(), signal.SIGCONT)
        raise EOFError
"#;

/// Closes each connection that carries the lab's first write.
const DROP_WRITE: &str = r#"
async def before_request(data, client):
    if b"/zklab-ready" in data:
        raise EOFError
"#;

/// Delays the response to the close of the first session until the leader has lost its followers.
const LOSE_LEADER_AFTER_WRITE: &str = r#"
import os, sys
if sys.argv[1] == "serve":
    open(f"{DIR}/pid-{os.getpid()}", "w")
async def await_metrics(is_wanted):
    while True:
        reader, writer = await asyncio.open_connection(address, hidden_port)
        writer.write(b"mntr")
        if is_wanted(await reader.read()):
            return
        await asyncio.sleep(0.02)
async def before_request(data, client):
    if data[8:12] == (-11).to_bytes(4, signed=True) and not os.path.exists(DIR + "/paused"):
        open(DIR + "/paused", "x")
        await await_metrics(lambda text: b"zk_synced_followers\t2" in text)
        client.writer.close = lambda: None
        followers = {int(name[4:]) for name in os.listdir(DIR) if name.startswith("pid-")} - {os.getppid()}
        for pid in followers:
            os.kill(pid, signal.SIGSTOP)
        await await_metrics(lambda text: b"not currently serving" in text)
        client.writer.write((16).to_bytes(4) + data[4:8] + bytes(12))
        await client.read()
        for pid in followers:
            os.kill(pid, signal.SIGCONT)
"#;

fn up(lab: &LabFixture, hook: &str) -> (i32, String) {
    let server = relayed_server::write(lab, hook);
    // With this tick, the followers give up a paused leader before the lab gives up its write.
    // The long sessions keep an abandoned one from expiring during the test.
    let options = "--nodes=3 --net=loopback --tick=300ms --set=minSessionTimeout=60000 --set=maxSessionTimeout=60000";
    let mut args = vec!["up", "--server", &server];
    args.extend(options.split(' '));
    lab.run(&args)
}

fn assert_starts_without_first_leader(request: &str) {
    let lab = LabFixture::new();
    let (code, text) = up(&lab, &format!("\nREQUEST = {request}{PAUSE_FIRST_LEADER}"));
    assert!(lab.dir().join("paused").exists(), "{text}");
    assert!(code == 0 && !text.contains("epoch 1)"), "{code}: {text}");
    lab.await_equal_digests(3);
    assert_eq!(lab.expect(0, "cli ls /").trim(), "zookeeper");
}

#[test]
fn write_is_repeated_if_its_leader_is_replaced() {
    assert_starts_without_first_leader("b'/zklab-ready'");
}

#[test]
fn no_znode_remains_if_the_leader_is_replaced_before_the_session_closes() {
    assert_starts_without_first_leader("(-11).to_bytes(4, signed=True)");
}

#[test]
fn start_waits_for_the_next_leader_if_the_first_is_lost_after_the_write() {
    let lab = LabFixture::new();
    let (code, text) = up(&lab, LOSE_LEADER_AFTER_WRITE);
    assert!(lab.dir().join("paused").exists(), "{text}");
    assert!(code == 0 && !text.contains("epoch 1)"), "{code}: {text}");
}

#[test]
fn write_that_fails_under_one_leader_fails_the_start() {
    let (code, text) = up(&LabFixture::new(), DROP_WRITE);
    assert!(
        code == 3 && text.contains("the first write failed"),
        "{code}: {text}"
    );
}

#[test]
fn repetitions_end_if_every_leader_is_lost() {
    let (code, text) = up(&LabFixture::new(), PAUSE_EVERY_LEADER);
    assert!(
        code == 3 && text.contains("the leader was lost during each write"),
        "{code}: {text}"
    );
}
