//! Tests `zkd tree restore`, `zkd tree import` and `zkd du` against a running server.

use std::io::{self, Read, Write};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::process::{Command, Stdio};
use std::{fs, thread};

use zkd::record::opcode::OpCode;

use crate::client::{create_body, frame};
use crate::harness::{Address, CLIENT_PORT, Node};
use crate::tls::store_config;

/// The ACL for the user `ann` with the password `pw`, which [`ANN`] authenticates as.
const PROTECTED: &str = "auth::cdrwa";
const ANN: &str = "addauth digest ann:pw";

fn started(extra: &str) -> Node {
    let mut node = Node::standalone(&format!("extendedTypesEnabled=true\n{extra}"));
    node.start();
    node
}

/// Runs a command in the server's directory and checks its exit code. Returns stdout and stderr.
fn zkd(node: &Node, line: &str, code: i32) -> (String, String) {
    let line = line.replace("SERVER", &node.address.client());
    let out = Command::new(env!("CARGO_BIN_EXE_zkd"))
        .args(line.split(' '))
        .current_dir(node.dir.path())
        .env_remove("ZKD_AUTH")
        .stdin(fs::File::open(node.dir.path().join("stdin")).map_or(Stdio::null(), Stdio::from))
        .output()
        .unwrap();
    let [stdout, stderr] = [out.stdout, out.stderr].map(|bytes| String::from_utf8(bytes).unwrap());
    assert_eq!(out.status.code(), Some(code), "{line}\n{stdout}{stderr}");
    (stdout, stderr)
}

fn expect(node: &Node, line: &str, code: i32, parts: &[&str]) {
    let output = <[String; 2]>::from(zkd(node, line, code)).concat();
    for part in parts {
        assert!(output.contains(part), "{line}: no {part:?} in\n{output}");
    }
}

/// Runs shell commands, which are separated by `; `.
fn shell(node: &Node, commands: &str) {
    fs::write(node.dir.path().join("stdin"), commands.replace("; ", "\n")).unwrap();
    let (_, stderr) = zkd(node, "cli --server SERVER", 0);
    assert!(
        stderr.lines().all(|line| line.starts_with("Created")),
        "{stderr}"
    );
}

/// Returns the subtree's paths, data, ACLs and types, and the zxid of that state.
fn show(node: &Node, path: &str) -> (String, String) {
    let (tree, stderr) = zkd(node, &format!("tree show {path} -d --from zoo.cfg"), 0);
    let zxid = stderr.split(' ').find(|word| word.starts_with("0x"));
    (tree, zxid.unwrap().to_owned())
}

/// Runs `client` with the address of a proxy for one connection. The proxy calls `on_request`
/// before it forwards each request, and closes the connection if that returns false.
fn through_proxy(
    node: &Node,
    mut on_request: impl FnMut(Option<OpCode>) -> bool + Send,
    client: impl FnOnce(&str),
) {
    let address = Address::new();
    let listener = TcpListener::bind((address.host.as_str(), CLIENT_PORT)).unwrap();
    let mut upstream = TcpStream::connect(node.address.client()).unwrap();
    thread::scope(|scope| {
        scope.spawn(move || {
            let (mut downstream, _) = listener.accept().unwrap();
            drop(listener);
            let mut ends = (
                upstream.try_clone().unwrap(),
                downstream.try_clone().unwrap(),
            );
            scope.spawn(move || io::copy(&mut ends.0, &mut ends.1));
            let mut length = [0; 4];
            while downstream.read_exact(&mut length).is_ok() {
                let mut body = vec![0; u32::from_be_bytes(length) as usize];
                downstream.read_exact(&mut body).unwrap();
                let code = i32::from_be_bytes(body[4..8].try_into().unwrap());
                if !on_request(OpCode::from_code(code)) {
                    break;
                }
                upstream.write_all(&frame(&body)).unwrap();
            }
            let _ = (
                downstream.shutdown(Shutdown::Both),
                upstream.shutdown(Shutdown::Both),
            );
        });
        client(&address.client());
    });
}

#[test]
fn export_and_import_keep_data_acls_and_types() {
    let node = started("");
    shell(
        &node,
        &format!(
            "{ANN}; create /a; create -b /a/binary AP8=; create -c /a/container c; \
             create -t 900000 /a/ttl t; create /a/secret s {PROTECTED}; \
             create /a/secret/key k {PROTECTED}; create /a/readonly r; create /a/readonly/x x; \
             setAcl /a/readonly world:anyone:r"
        ),
    );
    let (export, _) = zkd(&node, "tree export /a --from zoo.cfg", 0);
    let windows = format!("\u{feff}{}", export.replace('\n', "\r\n"));
    fs::write(node.dir.path().join("a.json"), windows).unwrap();
    let import = "tree import a.json --server SERVER";
    expect(
        &node,
        &format!("{import} --to /no/b"),
        1,
        &["/no does not exist"],
    );
    expect(
        &node,
        &format!("{import} --to /zookeeper/b"),
        2,
        &["maintain /zookeeper"],
    );
    expect(
        &node,
        &format!("{import} --to /b"),
        0,
        &["8 znodes created", "1 TTL znode"],
    );
    assert_eq!(show(&node, "/b").0, show(&node, "/a").0.replace("/a", "/b"));
    expect(
        &node,
        import,
        0,
        &["0 znodes created", "kept: /a/secret, /a/secret/key, which"],
    );
    expect(
        &node,
        &format!("{import} --auth digest:ann:pw"),
        0,
        &["8 already equal"],
    );

    expect(
        &node,
        "du /a --server SERVER",
        1,
        &["no permission to read 1 znode"],
    );
    let live = zkd(&node, "du /a -d 2 --server SERVER --auth digest:ann:pw", 0).0;
    assert_eq!(live, zkd(&node, "du /a -d 2 --from zoo.cfg", 0).0);
    expect(
        &node,
        "du --server SERVER/a/readonly",
        0,
        &["/: 2 znodes", "  /x\n"],
    );
}

#[test]
fn newer_changes_are_replaced_only_on_request() {
    let node = started("");
    shell(
        &node,
        "create /a; create /a/gone old; create /a/set old; create /a/acl",
    );
    let (before, zxid) = show(&node, "/a");
    shell(
        &node,
        "delete /a/gone; set /a/set new; setAcl /a/acl world:anyone:ra; create /a/new",
    );
    let restore = format!("tree restore /a --from zoo.cfg --at {zxid} --server SERVER");
    let changed = show(&node, "/a").0;
    expect(
        &node,
        &restore,
        1,
        &["/a/acl (ACL), /a/set (data)", "nothing was written"],
    );
    let all = format!("{restore} --overwrite --delete-extra");
    let steps = [
        "create    /a/gone \"old\"\n",
        "setData   /a/set",
        "delete    /a/new\n",
    ];
    expect(&node, &format!("{all} --dry-run"), 0, &steps);
    assert_eq!(show(&node, "/a").0, changed);
    expect(
        &node,
        &format!("{restore} --keep-existing"),
        0,
        &["1 znode created, 0 overwritten"],
    );
    assert_eq!(node.connect().get("/a/set").unwrap().0, b"new");
    expect(&node, &all, 0, &["2 overwritten, 1 deleted"]);
    assert_eq!(show(&node, "/a").0, before);
}

#[test]
fn concurrent_changes_are_not_overwritten() {
    let node = started("");
    shell(&node, "create /a old");
    let (_, zxid) = show(&node, "/a");
    let address = node.address.client();
    // The second change gives the znode the version that the restore has compared.
    for (trigger, change) in [
        (OpCode::SetData, "set /a racing"),
        (OpCode::Exists, "delete /a; create /a racing"),
    ] {
        shell(&node, "delete /a; create /a new");
        let mut has_compared = false;
        let race = |op| {
            has_compared |= op == Some(OpCode::GetData);
            if has_compared && op == Some(trigger) {
                for command in change.split("; ") {
                    let mut cli = Command::new(env!("CARGO_BIN_EXE_zkd"));
                    cli.args(["cli", "--server", &address])
                        .args(command.split(' '));
                    assert!(cli.output().unwrap().status.success());
                }
            }
            true
        };
        through_proxy(&node, race, |proxy| {
            let line = format!("tree restore /a --from zoo.cfg --at {zxid} --server {proxy}");
            expect(
                &node,
                &format!("{line} --overwrite"),
                1,
                &["/a was changed"],
            );
        });
        assert_eq!(node.connect().get("/a").unwrap().0, b"racing");
    }
}

#[test]
fn interrupted_restore_is_finished_by_the_next_run() {
    let node = started("");
    let create = |path| format!("create {path} x {PROTECTED}");
    let creates = ["/app", "/app/a", "/app/a/b", "/app/a/b/c"].map(create);
    shell(&node, &format!("{ANN}; {}", creates.join("; ")));
    let (before, zxid) = show(&node, "/app");
    shell(&node, &format!("{ANN}; deleteall /app"));
    let restore = format!("tree restore /a --from zoo.cfg --at {zxid} --server");
    let mut create_count = 0;
    let interrupt = |op| {
        create_count += i32::from(op == Some(OpCode::Create));
        create_count <= 3
    };
    through_proxy(&node, interrupt, |proxy| {
        expect(
            &node,
            &format!("{restore} {proxy}/app"),
            4,
            &["repeat the command"],
        );
    });
    zkd(&node, &format!("{restore} SERVER/app"), 0);
    assert_eq!(show(&node, "/app").0, before);
}

#[test]
fn sequence_counters_and_ephemerals_are_reported() {
    let node = started("");
    shell(
        &node,
        "create /q; create -s /q/n-; create -s /q/n-; delete /q/n-0000000000",
    );
    let mut owner = node.connect();
    let ephemeral = create_body("/q/owner", b"", 1);
    owner.call(OpCode::Create, &ephemeral).unwrap();
    let (_, zxid) = show(&node, "/q");
    shell(&node, "deleteall /q");
    let restore = format!("tree restore / --from zoo.cfg --at {zxid} --server SERVER");
    expect(
        &node,
        &restore,
        0,
        &["1 ephemeral", "sequence counter of /q", "/zookeeper"],
    );
    let advance = format!("{restore} --advance-sequences");
    expect(&node, &advance, 0, &["costs 4 operations"]);
    shell(&node, "create -s /q/n-");
    assert_eq!(owner.children("/q"), ["n-0000000001", "n-0000000003"]);
}

/// Returns the output of `zkd history` and its first suggested restore point.
fn suggestion(node: &Node, arguments: &str) -> (String, String) {
    let (output, _) = zkd(node, &format!("history {arguments} --from zoo.cfg"), 0);
    let rest = output.split_once("--before ").unwrap().1;
    let zxid = rest.lines().next().unwrap().to_owned();
    (output, zxid)
}

#[test]
fn suggested_point_undoes_one_session_and_lists_the_other_deletes() {
    let node = started("");
    shell(&node, "create /a; create /a/x; create /a/y; create /a/z");
    let (_, early) = show(&node, "/a");
    shell(&node, "delete /a/x; delete /a/y");
    shell(&node, "create /a/late");
    let (before, _) = show(&node, "/a");
    shell(&node, "delete /a/late; deleteall /a");
    let (output, zxid) = suggestion(&node, "/a");
    for part in ["earlier deletes of 2 znodes", "2 znodes by session"] {
        assert!(output.contains(part), "{output}");
    }
    let restore = "tree restore /a --from zoo.cfg --server SERVER";
    let parts = ["lacks 1 later write", "create /a/late"];
    expect(&node, &format!("{restore} -n --at {early}"), 0, &parts);
    let advice = format!("only part of the subtree; use --before {zxid}");
    expect(&node, &format!("{restore} -n --at {zxid}"), 0, &[&advice]);
    let (_, stderr) = zkd(&node, &format!("{restore} --before {zxid}"), 0);
    assert!(!stderr.contains("warning"), "{stderr}");
    assert_eq!(show(&node, "/a").0, before);
}

#[test]
fn a_failed_restore_leaves_no_temporary_acl() {
    let node = started("");
    shell(&node, "create /q; create -s /q/n-; create /r");
    let (_, zxid) = show(&node, "/q");
    shell(&node, "deleteall /q; delete /r");
    let (mut other, mut create_count) = (node.connect(), 0);
    // Another client creates a znode of the plan after the comparison.
    let interfere = |op| {
        create_count += i32::from(op == Some(OpCode::Create));
        create_count != 1 || other.create("/r", b"").err == 0
    };
    through_proxy(&node, interfere, |proxy| {
        let line = format!("tree restore / --from zoo.cfg --at {zxid} --server {proxy}");
        expect(&node, &line, 1, &["The temporary ACLs were removed"]);
    });
    shell(&node, "create -s /q/n-");
}

#[test]
fn suggested_point_is_not_that_of_a_cleanup_or_of_consumers() {
    let node = started("");
    shell(&node, "create /a; create /a/x; create /a/y; create /a/z");
    shell(
        &node,
        "delete /a/x; delete /a/y; delete /a/z; create /a/new; deleteall /a",
    );
    let (output, zxid) = suggestion(&node, "/a");
    assert!(output.contains("earlier deletes of 3 znodes"), "{output}");
    let line = format!("tree show /a --from zoo.cfg --before {zxid}");
    expect(&node, &line, 0, &["/a/new"]);

    shell(&node, "create /d; create /d/cfg; create /d/cfg/x");
    shell(&node, "deleteall /d/cfg");
    shell(&node, &["create /d/job; delete /d/job"; 3].join("; "));
    let (output, _) = suggestion(&node, "-R /d");
    let first_summary = output.split("\nsession ").nth(1).unwrap();
    assert!(first_summary.contains("2 znodes in /d"), "{output}");
    assert_eq!(output.matches("--before").count(), 1, "{output}");
}

#[test]
fn history_rejects_unusable_ranges_and_sources() {
    let node = started("");
    shell(&node, "create /a");
    for (range, code, part) in [
        ("--until 2001-01-01T00:00Z", 3, "not in the history"),
        ("--since 0x5000", 3, "not in the history"),
        ("--since 0x2 --until 0x1", 2, "earlier than --since"),
        ("--since 0sago", 0, "no matching changes"),
    ] {
        expect(
            &node,
            &format!("history /b --from zoo.cfg {range}"),
            code,
            &[part],
        );
    }
    fs::write(node.dir.path().join("log.1"), "ZKLG").unwrap();
    expect(&node, "du --from log.1", 2, &["a single transaction log"]);
}

#[test]
fn producers_cannot_take_old_sequence_numbers() {
    for credentials in ["", " --auth digest:ann:pw"] {
        restore_with_a_producer(credentials);
    }
}

fn restore_with_a_producer(credentials: &str) {
    let node = started("");
    shell(
        &node,
        "create /a; create /a/q; create -s /a/q/n-; create -s /a/q/n-; \
         create /a/ids; create -s /a/ids/n-; delete /a/ids/n-0000000000",
    );
    let (before, zxid) = show(&node, "/a");
    shell(&node, "deleteall /a");
    let restore =
        format!("tree restore /a --from zoo.cfg --at {zxid} --advance-sequences{credentials}");
    let mut producer = node.connect();
    let mut multi_count = 0;
    // The second multi advances the counter of /a/q, which then exists.
    let produce = |op| {
        if op == Some(OpCode::Multi) {
            multi_count += 1;
            let job = create_body("/a/q/n-", b"", 2);
            assert_ne!(producer.call(OpCode::Create, &job).unwrap().err, 0);
        }
        multi_count < 2
    };
    through_proxy(&node, produce, |proxy| {
        expect(
            &node,
            &format!("{restore} --server {proxy}"),
            4,
            &["temporary ACL"],
        );
    });
    let removed = "temporary ACL entry from /a/ids, /a/q";
    expect(&node, &format!("{restore} --server SERVER"), 0, &[removed]);
    assert_eq!(show(&node, "/a").0, before);
    shell(&node, "create -s /a/ids/n-");
    assert_eq!(producer.children("/a/ids"), ["n-0000000001"]);
}

#[test]
fn acls_of_existing_znodes_are_compared_exactly() {
    let node = started("");
    shell(
        &node,
        &format!(
            "{ANN}; create /p; create /p/a; create /w old {PROTECTED}; \
             create /s s world:anyone:r,{PROTECTED}"
        ),
    );
    let (_, zxid) = show(&node, "/");
    shell(
        &node,
        &format!(
            "{ANN}; deleteall /p; create /p x world:anyone:cdrwa,digest:ops:hash:cdra; \
             set /w new; setAcl /w auth::ra; setAcl /s world:anyone:r,digest:ann:other:cdrwa"
        ),
    );
    let restore = format!("tree restore --from zoo.cfg --at {zxid} --server SERVER");
    zkd(&node, &format!("{restore} /p/a"), 0);
    assert!(show(&node, "/p").0.contains("digest:ops"));
    let unknown = ["0 already equal", "not compared: the password hashes of /s"];
    expect(&node, &format!("{restore} /s"), 0, &unknown);
    let overwrite = format!("{restore} --overwrite --auth digest:ann:pw");
    expect(&node, &format!("{overwrite} /s"), 1, &["password hashes"]);
    expect(&node, &format!("{overwrite} /w"), 0, &["1 overwritten"]);
}

#[test]
fn import_validates_acls_and_skips_reserved_znodes() {
    let node = started("");
    let (export, _) = zkd(&node, "tree export / --from zoo.cfg", 0);
    let import = "tree import a.json --server SERVER --to /copy";
    for (old, new, code, part) in [
        ("world", "WORLD", 2, "invalid scheme"),
        ("world", "", 2, "invalid scheme"),
        ("world", "ip", 2, "invalid id"),
        ("anyone", "all", 2, "invalid id"),
        ("world", "wrold", 1, "unknown scheme"),
        ("world", "world", 0, "1 znode created"),
    ] {
        fs::write(node.dir.path().join("a.json"), export.replace(old, new)).unwrap();
        expect(&node, import, code, &[part]);
    }
}

#[test]
fn persistent_subtree_in_place_of_an_ephemeral_is_extra() {
    let node = started("");
    let mut owner = node.connect();
    owner.create("/a", b"");
    let ephemeral = create_body("/a/e", b"", 1);
    owner.call(OpCode::Create, &ephemeral).unwrap();
    let (_, zxid) = show(&node, "/a");
    shell(&node, "delete /a/e; create /a/e; create /a/e/x");
    let restore = format!("tree restore /a --from zoo.cfg --at {zxid} --server SERVER");
    expect(&node, &restore, 0, &["kept: 1 subtree"]);
    expect(
        &node,
        &format!("{restore} --delete-extra"),
        0,
        &["2 deleted"],
    );
}

#[test]
fn oversized_znodes_and_denied_writes_are_explained() {
    let node = started("");
    shell(
        &node,
        &format!("create /a; create /a/large {}", "x".repeat(500)),
    );
    let (_, zxid) = show(&node, "/a");
    shell(&node, "delete /a/large; setAcl /a world:anyone:r");
    let restore = format!("tree restore /a/large --from zoo.cfg --at {zxid} --server SERVER");
    expect(
        &node,
        &format!("{restore} --max-buffer 400"),
        1,
        &["jute.maxbuffer"],
    );
    expect(
        &node,
        &format!("{restore} -n"),
        0,
        &["not checked: the permission"],
    );
    expect(&node, &restore, 1, &["/a/large: NoAuth", "--auth"]);
}

#[test]
fn restore_connects_with_tls() {
    let node = started(&format!(
        "client.portUnification=true\n{}",
        store_config("ssl.")
    ));
    let properties = store_config("zookeeper.ssl.")
        + "zookeeper.client.secure=true\nzookeeper.ssl.hostnameVerification=false\n";
    fs::write(node.dir.path().join("client.cfg"), properties).unwrap();
    shell(
        &node,
        &format!("{ANN}; create /a x {PROTECTED}; create /a/b y"),
    );
    let restore = "tree restore /a --from zoo.cfg --to /copy --server SERVER";
    expect(
        &node,
        &format!("{restore} --ca missing.pem"),
        2,
        &["missing.pem"],
    );
    zkd(
        &node,
        &format!("{restore} --client-configuration client.cfg"),
        0,
    );
    assert_eq!(
        show(&node, "/copy").0,
        show(&node, "/a").0.replace("/a", "/copy")
    );
}
