//! Tests the links of endpoints that are not servers: applications inside the lab, and the outside
//! clients as a group.

use super::acceptance::ECHO_PORT;
use super::lab::json_lines;
use super::*;

/// Sends UDP packets to the `--echo` program at `to`, and asserts that none returns.
pub(super) fn expect_silence(to: &str) -> ExitCode {
    let socket = UdpSocket::bind(("0.0.0.0", 0)).unwrap();
    socket.connect((to, ECHO_PORT)).unwrap();
    for _ in 0..20 {
        socket.send(b"x").unwrap();
    }
    assert!(receives_nothing(&socket));
    ExitCode::SUCCESS
}

#[track_caller]
fn assert_unreachable(lab: &LabFixture, node: &str, addr: &str) {
    let mut command = lab.self_exec_in(node, &["--expect-silence", addr]);
    let output = command.output().unwrap();
    assert!(output.status.success(), "{output:?}");
}

pub(super) fn application_has_its_own_links() {
    let lab = LabFixture::new();
    let mut command = lab.command(&format!("--json up --nodes 3 --net {} --app", kind()));
    let up = command
        .arg(format!("web=exec {} --echo", lab.test_binary.display()))
        .output()
        .unwrap();
    assert!(
        up.status.success(),
        "{}",
        String::from_utf8_lossy(&up.stderr)
    );
    let addr = lab.json("status")["apps"][0]["addr"]
        .as_str()
        .unwrap()
        .to_owned();
    assert!(addr.starts_with("127.76."), "{addr}");
    // Pings that are sent before the application listens would count as lost.
    let deadline = Instant::now() + WAIT_TIMEOUT;
    while !lab.run("logs web").stdout.starts_with(b"ready") {
        assert!(
            Instant::now() < deadline,
            "the application never started listening"
        );
        std::thread::sleep(Duration::from_millis(10));
    }
    let ping = |node: &str| -> Value {
        let mut command = lab.self_exec_in(node, &["--ping", &addr, "20"]);
        let output = command.output().unwrap();
        assert!(output.status.success(), "{output:?}");
        serde_json::from_slice(&output.stdout).unwrap()
    };
    assert_eq!(ping("n1")["lost"], 0);
    let set = lab.json("link set web:n1 --delay 20ms");
    assert_eq!(set["links"], serde_json::json!(["n1>web", "web>n1"]));
    assert_eq!(set["of"], 12);
    let slow = ping("n1");
    assert!(
        slow["fastest_us"].as_u64() >= Some(40_000) && slow["lost"] == 0,
        "{slow}"
    );
    lab.json("partition cut web:n1");
    assert_unreachable(&lab, "n1", &addr);
    assert_eq!(ping("n2")["lost"], 0);
    let status = lab.json("status");
    assert_eq!(
        status["apps"][0]["faults"],
        serde_json::json!(["delay 20ms (fault l1)", "cut (fault f2)"])
    );
    lab.json("heal");
    lab.json("partition isolate web");
    assert_unreachable(&lab, "n2", &addr);
    lab.json("heal");
    assert_eq!(ping("n2")["lost"], 0);
    let shown = json_lines(&lab.run("--json link show"));
    assert_eq!(
        shown.len(),
        12,
        "the application's links must be listed too"
    );
    // A server that is added later also gets a link to the application.
    lab.json("add --observer");
    assert_eq!(ping("n4")["lost"], 0);
    lab.json("down");
    lab.assert_nothing_left();
}

pub(super) fn outside_clients_can_be_delayed_and_partitioned() {
    let lab = LabFixture::new();
    let up = lab.up("--nodes 3");
    let time_ruok = |node: usize| {
        let addr = up["nodes"][node]["addr"].as_str().unwrap();
        let mut stream = TcpStream::connect(addr).unwrap();
        stream.set_read_timeout(Some(WAIT_TIMEOUT)).unwrap();
        let begin = Instant::now();
        stream.write_all(b"ruok").unwrap();
        stream.read_exact(&mut [0; 4]).map(|()| begin.elapsed())
    };
    time_ruok(0).unwrap();
    lab.json("link set clients:n1 --delay 50ms");
    assert!(time_ruok(0).unwrap() >= Duration::from_millis(100));
    lab.json("partition cut clients:n1");
    let cut_addr = up["nodes"][0]["addr"].as_str().unwrap().parse().unwrap();
    let assert_no_connection = || {
        let error = TcpStream::connect_timeout(&cut_addr, SILENCE).unwrap_err();
        assert_eq!(error.kind(), ErrorKind::TimedOut);
    };
    assert_no_connection();
    time_ruok(1).unwrap();
    // The lab's own probes bypass the faults on the client links.
    let status = lab.json("status");
    assert_eq!(
        (&status["nodes"][0]["state"], &status["have"]),
        (&"serving".into(), &3.into())
    );
    lab.json("heal");
    time_ruok(0).unwrap();
    lab.json("partition isolate n1 --clients include");
    assert_no_connection();
    lab.json("heal");
    time_ruok(0).unwrap();
    lab.assert_rejected("link set clinets:n1 --delay 1ms", "no node \"clinets\"");
}
