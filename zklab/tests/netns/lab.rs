//! Tests entire labs in network namespaces through the command line.

use std::os::unix::fs::MetadataExt;
use std::path::Path;

use super::*;

impl LabFixture {
    /// Returns a command that runs this test binary inside the namespace of `node`.
    pub(super) fn self_exec_in(&self, node: &str, args: &[&str]) -> Command {
        let mut command = self.command(&format!("exec {node} --"));
        command.arg(&self.test_binary).args(args);
        command
    }

    pub(super) fn run(&self, args: &str) -> Output {
        self.command(args).output().unwrap()
    }

    /// Runs `zklab up` with the network kind under test.
    #[track_caller]
    pub(super) fn up(&self, args: &str) -> Value {
        self.json(&format!("up {args} --net {}", kind()))
    }

    /// Asserts that the command exits with status 2 and prints `reason` to stderr.
    #[track_caller]
    pub(super) fn assert_rejected(&self, args: &str, reason: &str) {
        let output = self.run(args);
        let errors = String::from_utf8_lossy(&output.stderr);
        assert_eq!(output.status.code(), Some(2), "zklab {args}: {errors}");
        assert!(errors.contains(reason), "zklab {args}: {errors}");
    }

    /// Waits until another node than `old` is the only leader, and returns its status.
    pub(super) fn wait_for_leader_other_than(&self, old: &str) -> Value {
        let leaders = |status: &Value| {
            let nodes = status["nodes"].as_array().unwrap().iter();
            Vec::from_iter(nodes.filter(|node| node["role"] == "leader").cloned())
        };
        let status = self.status_until(
            "another leader",
            |status| matches!(&leaders(status)[..], [leader] if leader["id"] != old),
        );
        leaders(&status).remove(0)
    }
}

pub(super) fn ensemble_runs_in_namespaces() {
    let lab = LabFixture::new();
    let up = lab.up("--nodes 5");
    assert_eq!(up["net"], kind().to_string());
    let phases = up["phases"].to_string();
    assert!(phases.contains("namespaces"), "{phases}");
    assert_eq!(up["nodes"].as_array().unwrap().len(), 5);
    let created = lab.run("cli n1 create /a hello");
    assert!(created.status.success());
    let kill = lab.json("kill-leader --restart");
    assert_eq!(kill["verdict"], "pass", "{kill}");
    let read = lab.run("cli leader get /a");
    assert_eq!(String::from_utf8_lossy(&read.stdout).trim(), "hello");
    lab.json("down");
    lab.assert_nothing_left();
}

pub(super) fn json_lines(output: &Output) -> Vec<Value> {
    let text = String::from_utf8_lossy(&output.stdout);
    text.lines()
        .map(|line| serde_json::from_str(line).unwrap())
        .collect()
}

pub(super) fn links_are_set_shown_and_reset() {
    let lab = LabFixture::new();
    lab.up("--nodes 3 --seed 8f21c0");
    let set = lab.json("link set n1:n2 --delay 20ms --loss 1%");
    assert_eq!(set["links"], serde_json::json!(["n1>n2", "n2>n1"]));
    lab.json("link set n1>n2 --delay 30ms");
    let shown = json_lines(&lab.run("--json link show"));
    assert_eq!(shown.len(), 6);
    let find = |name: &str| shown.iter().find(|link| link["link"] == name).unwrap();
    assert_eq!(find("n1>n2")["delay_us"], 30_000);
    assert_eq!(
        find("n1>n2")["loss"],
        0.01,
        "settings that were not given must be kept"
    );
    assert_eq!(find("n2>n1")["delay_us"], 20_000);
    assert_eq!(find("n2>n3")["delay_us"], 0);
    assert!(find("n2>n3")["sent"].as_u64().unwrap() > 0);
    let text = lab.run("link show n1>n2");
    let text = String::from_utf8_lossy(&text.stdout);
    assert!(text.contains("30ms") && text.contains("1%"), "{text}");
    lab.json("throttle n1:n2 10mbit");
    let throttled = json_lines(&lab.run("--json link show n1>n2"));
    assert_eq!(throttled[0]["rate_bps"], 10_000_000);
    lab.json("link reset n1");
    let shown = json_lines(&lab.run("--json link show n1:n2"));
    assert!(
        shown
            .iter()
            .all(|link| link["delay_us"] == 0 && link["loss"] == 0.0)
    );
    lab.json("link set n1>n2 --jitter 1ms --for 50ms");
    let deadline = Instant::now() + WAIT_TIMEOUT;
    while json_lines(&lab.run("--json link show n1>n2"))[0]["jitter_us"] != 0 {
        assert!(Instant::now() < deadline, "the timed fault was not healed");
    }
}

pub(super) fn isolated_leader_is_replaced_and_rejoins() {
    let lab = LabFixture::new();
    // With a shorter tick, a stalled server would cause further elections.
    let up = lab.up("--nodes 5 --tick 800ms");
    let old = up["leader"].as_str().unwrap().to_owned();
    let cut = lab.json("partition isolate leader");
    assert_eq!(cut["links"].as_array().unwrap().len(), 8);
    assert_eq!(cut["of"], 20);
    let replaced = lab.wait_for_leader_other_than(&old);
    assert!(replaced["epoch"].as_i64() > up["epoch"].as_i64());
    let new = replaced["id"].as_str().unwrap();
    lab.json(&format!("wait {new}"));
    assert!(
        lab.run(&format!("cli {new} create /a hello"))
            .status
            .success()
    );
    let heal = lab.json("heal --wait");
    assert_eq!(heal["healed"], serde_json::json!(["f1"]));
    assert!(heal["serving_ms"].is_number());
    let read = lab.run(&format!("cli {old} get /a"));
    assert_eq!(String::from_utf8_lossy(&read.stdout).trim(), "hello");
    let ring = lab.json("partition ring --style jam --for 100ms --wait");
    assert_eq!(ring["links"].as_array().unwrap().len(), 10);
    assert_eq!(ring["healed"]["serving"], 5);
    assert_eq!(lab.json("heal")["healed"], serde_json::json!([]));
}

pub(super) fn invalid_faults_are_rejected() {
    let lab = LabFixture::new();
    lab.up("--nodes 3");
    for args in [
        "partition",
        "partition rin",
        "partition halves n1",
        "partition isolate",
        "partition isolate n9",
        "partition one-way n1:n2",
        "partition ring --style melt",
        "partition ring --wait",
        "link set n1:n2",
        "link set n1:n9 --loss 1%",
        "link set n1:n1 --loss 1%",
        "link set n1:n2 --loss 200%",
        "link set n1:n2 --rate 10",
        "link set n1:n2 --delay 5",
        "heal f7",
    ] {
        let output = lab.run(args);
        let errors = String::from_utf8_lossy(&output.stderr);
        assert_eq!(output.status.code(), Some(2), "zklab {args}: {errors}");
    }
    let shown = json_lines(&lab.run("--json link show"));
    assert!(
        shown
            .iter()
            .all(|link| link["cut"] == false && link["loss"] == 0.0)
    );
    lab.json("down");
    lab.json("up --nodes 1 --net loopback");
    let output = lab.run("partition ring");
    assert_eq!(output.status.code(), Some(2));
    assert!(String::from_utf8_lossy(&output.stderr).contains("loopback"));
}

pub(super) fn exec_runs_in_the_node_namespace() {
    let lab = LabFixture::new();
    lab.up("--nodes 1");
    let interfaces = lab.run("exec n1 -- cat /proc/net/dev");
    let text = String::from_utf8_lossy(&interfaces.stdout);
    assert!(text.contains("zk0:") && text.contains("lo:"), "{text}");
    assert_eq!(
        text.lines().count(),
        4,
        "expected two header lines and two interfaces: {text}"
    );
    let code = lab
        .command("exec n1 --")
        .args(["sh", "-c", "exit 7"])
        .output();
    assert_eq!(code.unwrap().status.code(), Some(7));
    assert_eq!(lab.run("exec n2 -- true").status.code(), Some(2));
    assert_eq!(
        lab.run("exec n1 -- /no/such/program").status.code(),
        Some(5)
    );
    lab.json("down");
    lab.json("up --nodes 1 --net loopback");
    assert_eq!(lab.run("exec n1 -- true").status.code(), Some(2));
}

/// Returns the network namespace of a process, or `None` if it has exited (a zombie has none).
pub(super) fn netns_of(pid: &str) -> Option<String> {
    let link = std::fs::read_link(format!("/proc/{pid}/ns/net")).ok()?;
    Some(link.display().to_string())
}

/// Returns the network namespace of a process, and a file that keeps its name reserved. The kernel
/// gives the name of a destroyed namespace to the next new one.
pub(super) fn open_netns(pid: &str) -> Option<(String, File)> {
    let file = File::open(format!("/proc/{pid}/ns/net")).ok()?;
    let name = format!("net:[{}]", file.metadata().unwrap().ino());
    Some((name, file))
}

pub(super) fn processes_in(netns: &str) -> Vec<String> {
    std::fs::read_dir("/proc")
        .unwrap()
        .filter_map(|entry| entry.ok()?.file_name().into_string().ok())
        .filter(|name| name.bytes().all(|byte| byte.is_ascii_digit()))
        .filter(|pid| netns_of(pid).is_some_and(|found| found == netns))
        .collect()
}

/// Returns the inode of the socket that listens on a node's client address. Another lab can reuse
/// a freed address at once, so only the inode identifies the socket.
fn listener_inode(node: &Value) -> Option<String> {
    const TCP_LISTEN: &str = "0A";
    let addr: SocketAddrV4 = node["addr"].as_str().unwrap().parse().unwrap();
    let ip = u32::from_ne_bytes(addr.ip().octets());
    let local = format!("{ip:08X}:{:04X}", addr.port());
    let sockets = std::fs::read_to_string("/proc/net/tcp").unwrap();
    sockets.lines().find_map(|line| {
        let fields: Vec<&str> = line.split_whitespace().collect();
        (fields[1] == local && fields[3] == TCP_LISTEN).then(|| fields[9].to_owned())
    })
}

pub(super) fn kill_9_of_the_supervisor_leaves_nothing() {
    let lab = LabFixture::new();
    let up = lab.up("--nodes 3");
    let pids: Vec<String> = up["nodes"]
        .as_array()
        .unwrap()
        .iter()
        .map(|node| node["pid"].to_string())
        .collect();
    let namespaces: Vec<(String, File)> = pids.iter().filter_map(|pid| open_netns(pid)).collect();
    assert_eq!(namespaces.len(), 3);
    let nodes = up["nodes"].as_array().unwrap();
    let listeners: Vec<_> = nodes.iter().map(listener_inode).collect();
    assert!(listeners.iter().all(Option::is_some), "{listeners:?}");
    // Starts a process that detaches from its session and its parent.
    let mut stray = lab
        .command("exec n1 --")
        .args(["sh", "-c", "setsid sleep 1000 & echo started; sleep 1000"])
        .stdout(Stdio::piped())
        .spawn()
        .unwrap();
    let mut started = [0; 7];
    stray
        .stdout
        .as_mut()
        .unwrap()
        .read_exact(&mut started)
        .unwrap();
    assert!(
        processes_in(&namespaces[0].0).len() >= 3,
        "expected the server and the processes started by exec"
    );
    let supervisor = parent_of(&pids[0]).unwrap();
    kill(Pid::from_raw(supervisor.parse().unwrap()), Signal::SIGKILL).unwrap();
    stray.wait().unwrap();
    let deadline = Instant::now() + WAIT_TIMEOUT;
    while namespaces
        .iter()
        .any(|(space, _)| !processes_in(space).is_empty())
    {
        assert!(Instant::now() < deadline, "processes are left");
        std::thread::sleep(Duration::from_millis(5));
    }
    // The reaper removes the socket directory and the data, without any further zklab command.
    let data = Path::new(up["data_dir"].as_str().unwrap());
    let is_empty = || std::fs::read_dir(lab.root()).unwrap().count() == 0;
    while !is_empty() || data.exists() {
        assert!(Instant::now() < deadline, "files are left");
        std::thread::sleep(Duration::from_millis(1));
    }
    for (node, listener) in nodes.iter().zip(listeners) {
        assert_ne!(listener_inode(node), listener, "{node} still listens");
    }
}
