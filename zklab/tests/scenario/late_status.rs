//! Tests that a server that serves its clients does not fail a case by a late status response.

use std::os::unix::fs::PermissionsExt;

use super::{LabFixture, assert_not_failed};

/// Runs zkd behind a relay that delays `mntr` by the seconds in the file `delay`, once that exists.
const RELAY: &str = r#"
import asyncio, os, re, socket, sys
if sys.argv[1] == "serve":
    text = open(sys.argv[2]).read()
    myid = open(re.search(r"^dataDir=(.*)", text, re.M)[1] + "/myid").read().strip()
    line, address, port = re.search(r"^(server[.]%s=.*;(.*):)(.*)" % myid, text, re.M).groups()
    with socket.create_server((address, 0)) as free:
        hidden_port = free.getsockname()[1]
    sys.argv[2] += ".moved"
    open(sys.argv[2], "w").write(text.replace(line + port, line + str(hidden_port)))
if sys.argv[1] != "serve" or os.fork():
    os.execv(ZKD, [ZKD] + sys.argv[1:])
async def copy(source, sink, data=b""):
    try:
        sink.write(data)
        while data := await source.read(65536):
            sink.write(data)
    finally:
        sink.close()
async def serve(reader, writer):
    try:
        first = await reader.readexactly(4)
        if first == b"mntr" and os.path.exists(DELAY):
            await asyncio.sleep(float(open(DELAY).read()))
        from_server, to_server = await asyncio.open_connection(address, hidden_port)
        await asyncio.gather(copy(reader, to_server, first), copy(from_server, writer))
    except (OSError, EOFError):
        writer.close()
async def main():
    await (await asyncio.start_server(serve, address, int(port))).serve_forever()
asyncio.run(main())
"#;

/// Runs a case whose servers answer `mntr` this many seconds late.
fn run_with_delay(seconds: f64) -> (i32, String) {
    let lab = LabFixture::new();
    let zkd = std::path::Path::new(env!("CARGO_BIN_EXE_zklab")).with_file_name("zkd");
    let delay = lab.dir().join("delay");
    let script = format!("#!/usr/bin/env python3\nZKD, DELAY = {zkd:?}, {delay:?}{RELAY}");
    let server = lab.file("server", &script);
    std::fs::set_permissions(&server, PermissionsExt::from_mode(0o755)).unwrap();
    lab.file("next", &seconds.to_string());
    let scenario = r#"name = "late"
lab = { nodes = 2, net = "loopback" }
load = { clients = 1, rate = 50, via = "own" }
step = [{ exec = "mv next delay" }]
final = { then = ["all serve within 20s", "digest equal within 8s"] }"#;
    lab.file("late.toml", scenario);
    lab.run(&["run", "late.toml", "--server", server.to_str().unwrap()])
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
