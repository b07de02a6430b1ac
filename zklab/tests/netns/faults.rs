//! Tests faults beyond delay and loss: connection resets, host failures, and partitions that
//! include clients.

use super::lab::json_lines;
use super::*;

pub(super) fn reset_aborts_connections_at_both_ends() {
    let net = three_nodes();
    let (mut client, mut server) = tcp(&net);
    client.write_all(b"hello").unwrap();
    server.read_exact(&mut [0; 5]).unwrap();
    server.write_all(b"yes").unwrap();
    client.read_exact(&mut [0; 3]).unwrap();
    let faults = LinkFaults {
        cut: true,
        reset: true,
        ..LinkFaults::default()
    };
    change_links(&net, |matrix| {
        *matrix.link_mut(0, 1) = faults;
        *matrix.link_mut(1, 0) = faults;
    });
    for mut end in [client, server] {
        let error = end.read(&mut [0; 1]).unwrap_err();
        assert_eq!(error.kind(), ErrorKind::ConnectionReset);
    }
}

pub(super) fn cut_can_be_limited_to_server_ports() {
    let net = three_nodes();
    let faults = LinkFaults {
        cut_servers: true,
        ..LinkFaults::default()
    };
    set_faults(&net, faults);
    // This connection uses neither the quorum port nor the election port.
    let (mut client, mut server) = tcp(&net);
    client.write_all(b"hello").unwrap();
    server.read_exact(&mut [0; 5]).unwrap();
    assert_eq!(net.links().unwrap().traffic(0, 1).dropped, 0);
    let quorum = net.socket(N1, SockType::Stream).unwrap();
    nix::fcntl::fcntl(
        &quorum,
        nix::fcntl::FcntlArg::F_SETFL(nix::fcntl::OFlag::O_NONBLOCK),
    )
    .unwrap();
    let fd = std::os::fd::AsRawFd::as_raw_fd(&quorum);
    // The non-blocking connect is in progress, and its SYN is dropped.
    assert!(connect(fd, &SockaddrIn::from(socket_addr(&net, N2, 2888))).is_err());
    let deadline = Instant::now() + WAIT_TIMEOUT;
    while net.links().unwrap().traffic(0, 1).dropped == 0 {
        assert!(Instant::now() < deadline, "no packet was dropped");
    }
}

/// Connects to the published client port of a node and establishes a session.
fn connect_client(up: &Value, node: &str) -> TcpStream {
    let nodes = up["nodes"].as_array().unwrap();
    let addr = nodes.iter().find(|one| one["id"] == node).unwrap()["addr"].clone();
    let mut stream = TcpStream::connect(addr.as_str().unwrap()).unwrap();
    stream.set_read_timeout(Some(WAIT_TIMEOUT)).unwrap();
    // The session stays open until the server closes it.
    let mut hello = vec![0, 0, 0, 45];
    hello.extend([0; 4 + 8]);
    hello.extend(60_000_u32.to_be_bytes());
    hello.extend([0; 8]);
    hello.extend(16_u32.to_be_bytes());
    hello.extend([0; 17]);
    stream.write_all(&hello).unwrap();
    let mut response = [0; 41];
    stream.read_exact(&mut response).unwrap();
    stream
}

/// Returns true if nothing arrives within `SILENCE`, not even a FIN or a reset.
fn is_silent(stream: &mut TcpStream) -> bool {
    stream.set_read_timeout(Some(SILENCE)).unwrap();
    let result = stream.read(&mut [0; 64]);
    stream.set_read_timeout(Some(WAIT_TIMEOUT)).unwrap();
    matches!(result, Err(e) if matches!(e.kind(), ErrorKind::WouldBlock | ErrorKind::TimedOut))
}

fn faults_of(status: &Value, node: &str) -> String {
    let nodes = status["nodes"].as_array().unwrap();
    let node = nodes.iter().find(|one| one["id"] == node).unwrap();
    node["faults"].to_string()
}

pub(super) fn failed_host_sends_no_packets() {
    let lab = LabFixture::new();
    let up = lab.up("--nodes 3 --tick 200ms");
    let leader = up["leader"].as_str().unwrap().to_owned();
    let mut client = connect_client(&up, &leader);
    lab.json("kill leader --as host");
    assert!(is_silent(&mut client), "a FIN or reset reached the client");
    let addr = client.peer_addr().unwrap();
    assert!(addr.to_string().starts_with("127.77."), "{addr}");
    let error = TcpStream::connect_timeout(&addr, SILENCE).unwrap_err();
    assert_eq!(
        error.kind(),
        ErrorKind::TimedOut,
        "the failed host responded"
    );
    let status = lab.json("status");
    assert!(
        faults_of(&status, &leader).contains("host down"),
        "{status}"
    );
    lab.json(&format!("start {leader}"));
    // The restarted host does not know the old connection.
    let result = client.read(&mut [0; 64]);
    assert!(!matches!(result, Ok(1..)), "{result:?}");
    let shown = json_lines(&lab.run("--json link show"));
    assert!(shown.iter().all(|link| link["cut"] == false));
    assert_eq!(lab.json("status")["faults"], serde_json::json!([]));
    lab.assert_rejected("kill n1 --as host --signal TERM", "only with KILL");
    lab.assert_rejected("kill n1 --as hots", "expected process or host");
    let kill = lab.json("kill-leader --as host --restart");
    assert_eq!(kill["as"], "host", "{kill}");
    lab.json("down");
    lab.json("up --nodes 3 --net loopback");
    for args in ["kill n1 --as host", "kill-leader --as host"] {
        lab.assert_rejected(
            args,
            "cannot simulate a host failure: its network type is loopback",
        );
    }
    assert_eq!(lab.json("status")["quorum"], true);
}

pub(super) fn every_fault_can_be_healed_by_id() {
    let lab = LabFixture::new();
    lab.up("--nodes 5 --tick 200ms");
    lab.json("pause n1");
    let before_kill = Instant::now();
    lab.json("kill n2");
    assert_eq!(lab.json("link set n3>n4 --delay 5ms --loss 1%")["id"], "l3");
    assert_eq!(lab.json("partition one-way n3>n5")["id"], "f4");
    let status = lab.json("status");
    assert_eq!(faults_of(&status, "n1"), r#"["paused (fault p1)"]"#);
    let label = faults_of(&status, "n2");
    let mut ages = 0..=before_kill.elapsed().as_secs();
    assert!(
        ages.any(|age| label.contains(&format!("killed {age} s ago (fault k2)"))),
        "{label}"
    );
    assert_eq!(
        faults_of(&status, "n3"),
        r#"["delay 5ms, loss 1% (fault l3)","one-way (fault f4)"]"#
    );
    assert_eq!(status["faults"].as_array().unwrap().len(), 4);
    assert_eq!(lab.json("ls")["labs"][0]["faults"], 4);
    lab.assert_rejected("heal l9", "active faults: p1 k2 l3 f4");
    lab.assert_rejected("heal prok", "did you mean proc?");
    assert_eq!(lab.json("heal l3")["healed"], serde_json::json!(["l3"]));
    // No `--wait`: while f4 is active, n3 or n5 cannot serve if the other one leads.
    let proc = lab.json("heal proc");
    assert_eq!(proc["healed"], serde_json::json!(["p1", "k2"]));
    let core = lab.json("heal --core n1,n3,n5 --wait");
    assert_eq!(core["healed"], serde_json::json!(["f4"]));
    lab.json("stop n1 --for 10ms --wait");
    lab.json("wait --all");
    let status = lab.json("status");
    assert_eq!(status["faults"], serde_json::json!([]), "{status}");
    assert_eq!(status["have"], 5, "{status}");
    let events = json_lines(&lab.run("--json events --kind fault"));
    let fault_ids = |kind: &str| -> Vec<String> {
        let chosen = events.iter().filter(|event| event["kind"] == kind);
        let mut ids: Vec<String> = chosen.map(|event| event["id"].to_string()).collect();
        ids.sort();
        ids
    };
    assert_eq!(fault_ids("fault.on"), fault_ids("fault.off"));
    assert_eq!(fault_ids("fault.on").len(), 5);
    let one = events.iter().find(|event| event["id"] == "f4").unwrap();
    assert_eq!(one["what"], "partition");
    assert_eq!(one["links"], serde_json::json!(["n3>n5"]));
    assert_eq!(one["effective_us"], one["t_us"]);
}

pub(super) fn firewall_blocks_only_new_inbound_connections() {
    let lab = LabFixture::new();
    lab.up("--nodes 3");
    let dropped = |links: &str| -> u64 {
        let shown = json_lines(&lab.run(&format!("--json link show {links}")));
        shown
            .iter()
            .map(|link| link["dropped"].as_u64().unwrap())
            .sum()
    };
    let fault = lab.json("partition firewall n3");
    assert_eq!(fault["links"], serde_json::json!(["n1>n3", "n2>n3"]));
    // A restarted server dials the election ports of the others.
    lab.json("kill n1 --restart-after 100ms");
    let deadline = Instant::now() + WAIT_TIMEOUT;
    while dropped("n1>n3") == 0 {
        assert!(Instant::now() < deadline, "no packet was dropped");
    }
    assert_eq!(dropped("n3>n1 n3>n2"), 0);
    lab.json("heal --wait");
    lab.assert_rejected("partition firewall n3 --style jam", "accepts neither");
}

pub(super) fn partition_can_include_clients() {
    let lab = LabFixture::new();
    let up = lab.up("--nodes 3");
    let mut client = connect_client(&up, "n1");
    let ping = [0, 0, 0, 8, 0xff, 0xff, 0xff, 0xfe, 0, 0, 0, 11];
    lab.json("partition isolate n1 --clients include");
    client.write_all(&ping).unwrap();
    assert!(is_silent(&mut client));
    lab.json("heal");
    // The ping that was sent during the partition still gets its response.
    client.read_exact(&mut [0; 20]).unwrap();
    lab.json("partition isolate n1 --clients include --style reset");
    let broken = client.read(&mut [0; 1]).unwrap_err();
    assert_eq!(broken.kind(), ErrorKind::ConnectionReset);
    lab.json("heal --wait");
    let cut = lab.json("partition isolate n1 --clients exclude --style jam");
    assert_eq!(cut["links"].as_array().unwrap().len(), 4);
    let shown = json_lines(&lab.run("--json link show n1"));
    assert!(
        shown
            .iter()
            .all(|link| link["jam_servers"] == true && link["jam"] == false)
    );
    lab.json("heal");
    lab.assert_rejected(
        "partition ring --clients include",
        "needs a partition that isolates nodes",
    );
    lab.assert_rejected(
        "partition isolate n1 --clients exclude --style slow",
        "cannot be combined with --style slow",
    );
    lab.assert_rejected(
        "partition isolate n1 --period 1s",
        "a period applies only to flap",
    );
}

pub(super) fn flap_toggles_the_partition() {
    let lab = LabFixture::new();
    lab.up("--nodes 3 --seed 8f21c0");
    let flap = lab.json("partition flap n1:n2 --period 20ms");
    assert_eq!(flap["links"], serde_json::json!(["n1>n2", "n2>n1"]));
    let deadline = Instant::now() + WAIT_TIMEOUT;
    while json_lines(&lab.run("--json events --kind fault.flip")).len() < 4 {
        assert!(Instant::now() < deadline, "the partition is not flapping");
    }
    let flips = json_lines(&lab.run("--json events --kind fault.flip"));
    let on: Vec<bool> = flips.iter().map(|flip| flip["on"] == true).collect();
    assert_eq!(on[..4], [false, true, false, true]);
    lab.json("heal f1");
    let shown = json_lines(&lab.run("--json link show"));
    assert!(shown.iter().all(|link| link["cut"] == false));
    assert_eq!(lab.run("heal f1").status.code(), Some(2));
}

pub(super) fn profiles_and_traces_are_followed() {
    let lab = LabFixture::new();
    lab.up("--nodes 3 --profile lan");
    let delay_us = |link: &str| {
        let shown = json_lines(&lab.run(&format!("--json link show {link}")));
        shown[0]["delay_us"].as_u64().unwrap()
    };
    assert_eq!(delay_us("n2>n3"), 100, "the delay of the lan profile");
    lab.json("link set all --profile wan3 --loss 0%");
    assert_eq!(delay_us("n2>n3"), 40_000);
    assert_eq!(delay_us("n1>n2"), 10_000);
    lab.json("heal");
    assert_eq!(
        delay_us("n2>n3"),
        100,
        "healing must restore the lab's own profile"
    );
    let trace = lab.dir.path().join("trace");
    std::fs::write(&trace, "0 10mbit 3ms\n20 2mbit 7ms\n40 again\n").unwrap();
    let args = format!("link set n1>n2 --trace {}", trace.display());
    lab.json(&args);
    let deadline = Instant::now() + WAIT_TIMEOUT;
    for wanted in [7000, 3000, 7000] {
        while delay_us("n1>n2") != wanted {
            assert!(
                Instant::now() < deadline,
                "the delay never became {wanted} µs"
            );
        }
    }
    lab.json("heal");
    assert_eq!(delay_us("n1>n2"), 100);
    std::fs::write(&trace, "0 10mbit\n9 fast\n").unwrap();
    lab.assert_rejected(&args, "trace:2: \"fast\" is not a rate");
    std::fs::write(&trace, "sites = 2\nbetwen = { delay = \"1ms\" }\n").unwrap();
    let args = format!("link set all --profile {}", trace.display());
    lab.assert_rejected(&args, "trace:2: unknown field `betwen`");
    lab.assert_rejected("link set all --profile wan4", "did you mean wan3?");
    lab.assert_rejected(
        "up other --profile lan --net loopback",
        "link profiles are unavailable",
    );
    assert_eq!(lab.json("status")["faults"], serde_json::json!([]));
}
