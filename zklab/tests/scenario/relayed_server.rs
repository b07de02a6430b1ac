//! A zkd behind a relay, with which a test disturbs single requests of the lab.

use std::os::unix::fs::PermissionsExt;

use super::LabFixture;

const RELAY: &str = r#"
import asyncio, os, re, signal, socket, sys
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
async def copy(source, sink, before):
    try:
        while data := await source.read(65536):
            await before(data, source)
            sink.write(data)
    finally:
        sink.close()
async def serve(reader, writer):
    reader.writer = writer
    try:
        from_server, to_server = await asyncio.open_connection(address, hidden_port)
        await asyncio.gather(copy(reader, to_server, before_request), copy(from_server, writer, lambda *_: asyncio.sleep(0)))
    except (OSError, EOFError):
        writer.close()
async def main():
    await (await asyncio.start_server(serve, address, int(port))).serve_forever()
asyncio.run(main())
"#;

/// Writes the server program, and returns its path. `hook` is Python that defines
/// `async def before_request(data, client)`, and may use the fixture's directory `DIR`. `client.writer`
/// sends bytes to the client. The relay is a child of the server.
pub(crate) fn write(lab: &LabFixture, hook: &str) -> String {
    let zkd = std::path::Path::new(env!("CARGO_BIN_EXE_zklab")).with_file_name("zkd");
    let dir = lab.dir();
    let script = format!("#!/usr/bin/env python3\nZKD, DIR = {zkd:?}, {dir:?}{hook}{RELAY}");
    let server = lab.file("server", &script);
    std::fs::set_permissions(&server, PermissionsExt::from_mode(0o755)).unwrap();
    server.to_str().unwrap().to_owned()
}
