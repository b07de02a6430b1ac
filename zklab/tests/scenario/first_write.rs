//! Tests what `zklab up` does if its first write fails.

use super::{LabFixture, relayed_server};

/// Pauses the server that gets the lab's first write, until the lab has given up that write.
const PAUSE_FIRST_LEADER: &str = r#"
async def before_request(data, client):
    if b"/zklab-ready" in data and not os.path.exists(DIR + "/paused"):
        open(DIR + "/paused", "x")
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

fn up(lab: &LabFixture, hook: &str) -> (i32, String) {
    let server = relayed_server::write(lab, hook);
    // With this tick, the followers give up a paused leader before the lab gives up its write.
    let options = ["--nodes=3", "--net=loopback", "--tick=300ms"];
    lab.run(&[&["up", "--server", &server][..], &options].concat())
}

#[test]
fn write_is_repeated_if_its_leader_is_replaced() {
    let lab = LabFixture::new();
    let (code, text) = up(&lab, PAUSE_FIRST_LEADER);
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
