//! Acceptance tests for labs in network namespaces: fault accuracy as root and as an unprivileged
//! user, and cleanup after a kill at any moment.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;

use super::background_load::BackgroundLoad;
use super::lab::{json_lines, netns_of, open_netns, processes_in};
use super::*;

/// Number of pings per measurement.
const PINGS: u32 = 1000;
/// Few enough to fit into a socket's buffer while its process waits for a CPU.
const PINGS_IN_FLIGHT: u32 = 32;
/// The delay of the link, once in each direction.
const ROUND_TRIP: Duration = Duration::from_millis(40);
const TOLERANCE: Duration = Duration::from_millis(1);
pub(super) const ECHO_PORT: u16 = 7007;

/// Echoes every UDP packet. Runs until its lab is torn down.
pub(super) fn echo() -> ExitCode {
    let socket = UdpSocket::bind(("0.0.0.0", ECHO_PORT)).unwrap();
    println!("ready");
    let mut packet = [0; 64];
    loop {
        let (count, from) = socket.recv_from(&mut packet).unwrap();
        socket.send_to(&packet[..count], from).unwrap();
    }
}

/// Sends numbered UDP packets, and prints the number of lost packets and the fastest round trip as
/// JSON.
pub(super) fn ping(to: &str, count: u32) -> ExitCode {
    let socket = UdpSocket::bind(("0.0.0.0", 0)).unwrap();
    socket.connect((to, ECHO_PORT)).unwrap();
    socket.set_read_timeout(Some(SILENCE)).unwrap();
    let mut received = BTreeSet::new();
    let mut sent_at = Vec::new();
    let mut sent = 0_u32;
    let mut fastest = Duration::MAX;
    let mut send_limit = PINGS_IN_FLIGHT;
    let mut last_response = Instant::now();
    // The link keeps the order, so a packet is lost once a later one has returned. The packets
    // from number `count` on only settle the last ones in that way.
    while received.last().is_none_or(|last| *last < count) {
        while sent < send_limit {
            sent_at.push(Instant::now());
            socket.send(&sent.to_be_bytes()).unwrap();
            sent += 1;
        }
        let mut packet = [0; 4];
        if socket.recv(&mut packet).is_ok() {
            let number = u32::from_be_bytes(packet);
            fastest = fastest.min(sent_at[number as usize].elapsed());
            received.insert(number);
            send_limit = number + PINGS_IN_FLIGHT;
            last_response = Instant::now();
        }
        assert!(last_response.elapsed() < WAIT_TIMEOUT, "no response");
    }
    // A busy host can delay every packet of a burst, so wait for one that travels undisturbed.
    for number in sent..sent + count {
        if fastest < ROUND_TRIP + TOLERANCE {
            break;
        }
        let begin = Instant::now();
        socket.send(&number.to_be_bytes()).unwrap();
        let mut packet = [0; 4];
        while socket.recv(&mut packet).is_ok() {
            if u32::from_be_bytes(packet) == number {
                fastest = fastest.min(begin.elapsed());
                break;
            }
        }
    }
    println!(
        "{{\"lost\":{},\"fastest_us\":{}}}",
        count as usize - received.range(..count).count(),
        fastest.as_micros()
    );
    ExitCode::SUCCESS
}

pub(super) fn link_faults_and_partitions_are_accurate() {
    check_links_and_partitions(&LabFixture::new());
    // If only root may open `/dev/net/tun`, `--net auto` falls back to packet sockets.
    check_links_and_partitions(&LabFixture::unprivileged());
}

fn check_links_and_partitions(lab: &LabFixture) {
    let open_to_all = std::fs::metadata("/dev/net/tun")
        .is_ok_and(|tun| std::os::unix::fs::PermissionsExt::mode(&tun.permissions()) & 0o006 == 6);
    let up = if lab.user.is_some() && kind() == NetKind::Tun {
        let up = lab.json("up --nodes 5 --tick 800ms --net auto");
        assert_eq!(up["net"], if open_to_all { "tun" } else { "packet" });
        assert_eq!(up["rootless"], true);
        up
    } else {
        lab.up("--nodes 5 --tick 800ms")
    };
    check_delay_and_loss(lab);
    check_leader_isolation(lab, &up);
    lab.json("down");
    lab.assert_nothing_left();
}

fn check_delay_and_loss(lab: &LabFixture) {
    lab.json("link set n1:n2 --delay 20ms --loss 1%");
    let mut echo = lab
        .self_exec_in("n2", &["--echo"])
        .stdout(Stdio::piped())
        .spawn()
        .unwrap();
    let mut ready = [0; 5];
    echo.stdout
        .as_mut()
        .unwrap()
        .read_exact(&mut ready)
        .unwrap();
    let inside = lab.json("env")["nodes"][1]["inside"].clone();
    let (address, _) = inside.as_str().unwrap().split_once(':').unwrap();
    let pings = lab
        .self_exec_in("n1", &["--ping", address, &PINGS.to_string()])
        .output()
        .unwrap();
    let result: Value = serde_json::from_slice(&pings.stdout)
        .unwrap_or_else(|_| panic!("{}", String::from_utf8_lossy(&pings.stderr)));
    let fastest = Duration::from_micros(result["fastest_us"].as_u64().unwrap());
    let expected = ROUND_TRIP..ROUND_TRIP + TOLERANCE;
    assert!(expected.contains(&fastest), "{result}");
    let loss_rate = 1.0 - 0.99 * 0.99;
    let mean = f64::from(PINGS) * loss_rate;
    let lost = result["lost"].as_f64().unwrap();
    // A correct link exceeds this bound in one of 1,000,000 runs.
    let bound = 4.9 * (mean * (1.0 - loss_rate)).sqrt();
    assert!((lost - mean).abs() <= bound, "{result}: {mean} ± {bound}");
    lab.json("link reset");
    echo.kill().unwrap();
    echo.wait().unwrap();
}

fn check_leader_isolation(lab: &LabFixture, up: &Value) {
    let old = up["leader"].as_str().unwrap();
    let command = lab.command("load --rate 300 --clients 5");
    let history = command.get_current_dir().unwrap().join("history.ndjson");
    let load = BackgroundLoad::start(command, &history);
    lab.json("partition isolate leader");
    lab.wait_for_leader_other_than(old);
    let healed = lab.json("heal --wait");
    assert_eq!(healed["serving"], 5, "{healed}");
    load.finish();
    let events = json_lines(&lab.run("--json events"));
    let of_kind = |kind: &'static str| events.iter().filter(move |event| event["kind"] == kind);
    assert!(
        of_kind("node.stepped_down").any(|event| event["node"] == old),
        "{old} did not step down"
    );
    let first = up["epoch"].as_i64().unwrap();
    let elected = of_kind("leader.elected").find(|event| event["epoch"].as_i64().unwrap() > first);
    let elected = elected.unwrap_or_else(|| panic!("no new leader was elected"));
    assert_ne!(elected["node"], old);
    // No node may have lost an acknowledged write.
    let check = lab.run("check history.ndjson");
    let text = String::from_utf8_lossy(&check.stdout);
    assert!(check.status.success(), "{text}");
    let deadline = Instant::now() + WAIT_TIMEOUT;
    loop {
        let digest = &lab.json("status")["digest"];
        assert_ne!(digest["equal"], false, "{digest}");
        if digest["nodes"]
            .as_array()
            .is_some_and(|nodes| nodes.len() == 5)
        {
            return;
        }
        assert!(Instant::now() < deadline, "{digest}");
    }
}

/// Returns the ids of all processes that belong to the lab, identified by their environment.
fn lab_pids(lab: &LabFixture) -> Vec<String> {
    let variable = format!("ZKLAB_RUNTIME_DIR={}", lab.root().display());
    let is_ours = |pid: &str| {
        std::fs::read(format!("/proc/{pid}/environ"))
            .unwrap_or_default()
            .split(|byte| *byte == 0)
            .any(|entry| entry == variable.as_bytes())
    };
    std::fs::read_dir("/proc")
        .unwrap()
        .filter_map(|entry| entry.ok()?.file_name().into_string().ok())
        .filter(|name| name.bytes().all(|byte| byte.is_ascii_digit()) && is_ours(name))
        .collect()
}

/// Returns true if `pid` is the supervisor itself. The init process of its namespaces has the same
/// command line, and so does each child before `exec`. Process ids can wrap around, so the lowest
/// id does not identify the supervisor.
fn is_supervisor(pid: &str) -> bool {
    let supervises = |pid: &str| {
        std::fs::read(format!("/proc/{pid}/cmdline"))
            .unwrap_or_default()
            .split(|byte| *byte == 0)
            .any(|arg| arg == b"__supervise")
    };
    supervises(pid) && parent_of(pid).is_some_and(|parent| !supervises(&parent))
}

/// Returns the names of zklab's Unix sockets, both abstract and in the file system.
fn sockets() -> BTreeSet<String> {
    let text = std::fs::read_to_string("/proc/net/unix").unwrap();
    let names = text
        .lines()
        .filter_map(|line| line.split_whitespace().nth(7));
    names
        .filter(|name| name.contains("zklab"))
        .map(str::to_owned)
        .collect()
}

fn mount_count() -> usize {
    std::fs::read_to_string("/proc/self/mounts")
        .unwrap()
        .lines()
        .count()
}

pub(super) fn kill_9_at_random_moments_leaves_nothing() {
    kill_at_random_moments(&LabFixture::new(), kind(), 20);
    kill_at_random_moments(&LabFixture::unprivileged(), NetKind::Auto, 5);
}

fn kill_at_random_moments(lab: &LabFixture, net: NetKind, rounds: u32) {
    let args = format!("up --nodes 3 --net {net}");
    // Every round uses this data directory.
    let data = PathBuf::from(lab.json(&args)["data_dir"].as_str().unwrap());
    lab.json("down");
    let mut prng = Prng::new(0x8f21c0);
    let mounts_before = mount_count();
    for round in 0..rounds {
        let mut up = lab
            .command(&args)
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            .spawn()
            .unwrap();
        // About 50 % of the kills happen while the lab is starting.
        let moment = Duration::from_micros(prng.below(200_000));
        let begin = Instant::now();
        let mut namespaces = BTreeMap::new();
        let supervisor = loop {
            let processes = lab_pids(lab);
            namespaces.extend(processes.iter().filter_map(|pid| open_netns(pid)));
            let supervisor = processes.into_iter().find(|pid| is_supervisor(pid));
            if let Some(pid) = supervisor.filter(|_| begin.elapsed() >= moment) {
                break pid;
            }
            assert!(
                begin.elapsed() < WAIT_TIMEOUT,
                "round {round}: no supervisor"
            );
        };
        let own = netns_of("self").unwrap();
        namespaces.remove(&own);
        let supervisor = Pid::from_raw(supervisor.parse().unwrap());
        kill(supervisor, Signal::SIGKILL).unwrap();
        up.wait().unwrap();
        let deadline = Instant::now() + WAIT_TIMEOUT;
        // The reaper exits last, after it has finished the cleanup.
        while !lab_pids(lab).is_empty()
            || namespaces
                .keys()
                .any(|space| !processes_in(space).is_empty())
        {
            assert!(
                Instant::now() < deadline,
                "round {round}: processes are left"
            );
            std::thread::sleep(Duration::from_millis(1));
        }
        lab.assert_nothing_left();
        assert!(!data.exists(), "round {round}");
        let root = lab.root().display().to_string();
        let left: Vec<String> = sockets()
            .into_iter()
            .filter(|name| name.contains(&root))
            .collect();
        assert!(left.is_empty(), "round {round}: {left:?}");
        assert_eq!(mount_count(), mounts_before, "round {round}");
    }
}
