//! `zkd serve --kubernetes`: the tests act as the StatefulSet controller and the kubelet.

mod api;

use std::fs;
use std::ops::RangeInclusive;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::{Duration, Instant};

use nix::sys::signal::Signal;
use zkd_config::Membership;

use self::api::Objects;
use crate::client::Client;
use crate::harness::{Ensemble, Node, WAIT_TIMEOUT, retry};

struct StatefulSet {
    nodes: Vec<Node>,
    objects: Arc<Mutex<Objects>>,
    args: Vec<String>,
}

impl StatefulSet {
    /// Creates a StatefulSet without pods, which may grow to `replicas_max`.
    fn new(replicas_max: usize) -> Self {
        let objects = Arc::default();
        let proxy = api::serve(Arc::clone(&objects));
        let args = ["--kubernetes", "zk", "--kubernetes-proxy", &proxy];
        Self {
            nodes: Ensemble::new(replicas_max, "").nodes,
            objects,
            args: args.map(str::to_owned).into(),
        }
    }

    fn objects(&self) -> MutexGuard<'_, Objects> {
        self.objects.lock().unwrap()
    }

    fn pod(&mut self, id: usize) -> &mut Node {
        &mut self.nodes[id - 1]
    }

    fn start(&mut self, ids: RangeInclusive<usize>) {
        for id in ids {
            let host = self.pod(id).address.host.clone();
            self.objects().pods.insert(id, host);
            self.objects().deleted.remove(&id);
            self.objects().claims.entry(id).or_default();
            self.pod(id).args = self.args.clone();
            self.pod(id).spawn();
        }
    }

    fn delete(&mut self, id: usize) {
        self.objects().deleted.insert(id);
        self.pod(id).signal(Signal::SIGTERM);
    }

    fn await_ready(&mut self, ids: RangeInclusive<usize>) {
        for id in ids {
            let deadline = Instant::now() + WAIT_TIMEOUT;
            // No event marks the moment at which a follower becomes a voter.
            while !api::is_ready(&self.pod(id).address.host) {
                assert!(Instant::now() < deadline, "{}", self.pod(id).log());
                std::thread::sleep(Duration::from_millis(20));
            }
        }
    }

    /// Changes the number of replicas, and asserts that the member list follows.
    fn scale(&mut self, replicas: usize) {
        let before = std::mem::replace(&mut self.objects().replicas, replicas);
        self.start(before + 1..=replicas);
        (replicas + 1..=before).for_each(|id| self.delete(id));
        for id in replicas + 1..=before {
            assert_eq!(self.pod(id).await_exit().code(), Some(0));
        }
        self.await_ready(1..=replicas);
        let text = self.read(1, "/zookeeper/config").unwrap();
        let members = Membership::parse_text(str::from_utf8(&text).unwrap()).unwrap();
        assert_eq!(members.voters().len(), replicas);
    }

    /// Opens a session while an election may be about to start, which a readiness probe cannot
    /// show. A server without a leader rejects new connections.
    fn connect_during_failover(&mut self, id: usize) -> Client {
        retry(|| {
            self.await_ready(id..=id);
            Client::connect(&self.pod(id).address.client()).ok()
        })
    }

    fn read(&mut self, id: usize, path: &str) -> Option<Vec<u8>> {
        let mut client = self.pod(id).connect();
        client.sync("/");
        client.get(path).map(|(data, _)| data)
    }

    fn create(&mut self, id: usize, path: &str) {
        assert_eq!(self.pod(id).connect().create(path, b"").err, 0);
    }

    /// Empties the volume of a stopped pod, and gives the pod a new claim.
    fn lose_volume(&mut self, id: usize) {
        let dir = self.pod(id).data_dir();
        fs::remove_dir_all(&dir).unwrap();
        fs::create_dir(&dir).unwrap();
        fs::write(dir.join("myid"), id.to_string()).unwrap();
        self.objects().claims.remove(&id);
    }
}

#[test]
fn resizing_keeps_writes_and_sessions_and_retained_volumes_form_no_quorum() {
    let mut set = StatefulSet::new(5);
    set.scale(1);
    set.create(1, "/at-1");
    set.scale(5);
    // Leadership goes to a server that the next step removes.
    set.pod(1).signal(Signal::SIGUSR1);
    set.pod(1).await_log("a leader transfer was requested");
    set.await_ready(1..=5);
    let client = set.connect_during_failover(5);
    set.scale(1);
    let mut client = Client::reattach(&set.pod(1).address.client(), &client).unwrap();
    assert_eq!(client.create("/after-5", b"").err, 0);

    set.pod(1).kill();
    set.objects().replicas = 5;
    set.start(2..=5);
    for id in 2..=5 {
        set.pod(id).await_log("not a member of the ensemble");
        assert!(!set.pod(id).four_letter("srvr").contains("Mode:"));
    }
    set.start(1..=1);
    set.scale(5);
    assert!(set.read(5, "/at-1").is_some() && set.read(5, "/after-5").is_some());
}

#[test]
fn an_empty_volume_waits_for_the_ensemble_that_is_down() {
    let mut set = StatefulSet::new(3);
    set.scale(3);
    set.create(1, "/kept");
    (1..=3).for_each(|id| set.pod(id).kill());
    set.lose_volume(1);
    set.start(1..=1);
    set.pod(1).await_log("stored data in data-zk-2, data-zk-3");
    set.start(2..=3);
    set.await_ready(1..=3);
    assert!(set.read(1, "/kept").is_some());

    // Without a quorum, only the operator can decide to go on with the last volume.
    (1..=3).for_each(|id| set.pod(id).kill());
    (1..=2).for_each(|id| set.lose_volume(id));
    set.start(1..=2);
    set.pod(1).await_log("stored data in data-zk-3");
    fs::write(set.pod(3).data_dir().join("start-alone"), "").unwrap();
    set.start(3..=3);
    set.scale(3);
    assert!(set.read(1, "/kept").is_some());
}

#[test]
fn a_deleted_pod_keeps_running_while_the_quorum_needs_it() {
    let mut set = StatefulSet::new(3);
    set.scale(3);
    set.pod(2).kill();
    set.objects().stale_ready.insert(2);
    set.delete(3);
    set.pod(3)
        .await_log("the other ready pods are not a quorum");
    // The pod that was killed, and later the one that exits, may have been the leader.
    assert_eq!(
        set.connect_during_failover(1).create("/written", b"").err,
        0
    );
    set.start(2..=2);
    assert_eq!(set.pod(3).await_exit().code(), Some(0));
    let mut client = set.connect_during_failover(2);
    client.sync("/");
    assert!(client.get("/written").is_some());
}

#[test]
fn a_static_ensemble_is_taken_over_by_a_rolling_update() {
    let mut set = StatefulSet::new(3);
    set.nodes.iter_mut().for_each(Node::spawn);
    for id in 1..=3 {
        set.pod(id).await_serving();
        set.objects().claims.entry(id).or_default();
    }
    set.objects().replicas = 3;
    set.create(1, "/kept");
    for id in [3, 2, 1] {
        assert_eq!(set.pod(id).stop(), Some(0));
        set.start(id..=id);
        if id == 3 {
            set.pod(id).await_log("has data but no member list");
            set.objects().static_replicas = Some(3);
        }
        set.await_ready(id..=3);
    }
    set.scale(2);
    assert!(set.read(2, "/kept").is_some());
}

#[test]
fn start_alone_waits_while_other_volumes_have_data() {
    let mut set = StatefulSet::new(3);
    set.scale(3);
    set.pod(3).kill();
    let marker = set.pod(3).data_dir().join("start-alone");
    fs::write(&marker, "").unwrap();
    set.start(3..=3);
    set.pod(3).await_log("also data in data-zk-1, data-zk-2");
    fs::remove_file(marker).unwrap();
    set.scale(3);
}

#[test]
fn a_volume_from_the_time_of_one_server_does_not_serve_beside_the_ensemble() {
    let mut set = StatefulSet::new(3);
    set.scale(1);
    let list_file = set.pod(1).data_dir().join("zoo.cfg.dynamic.state");
    let old_list = fs::read(&list_file).unwrap();
    set.scale(3);
    let deadline = Instant::now() + WAIT_TIMEOUT;
    while !set.objects().claims[&2]
        .to_string()
        .contains("list-version")
    {
        assert!(Instant::now() < deadline);
        std::thread::sleep(Duration::from_millis(20));
    }
    set.pod(1).kill();
    fs::write(list_file, old_list).unwrap();
    let _ = fs::remove_file(set.pod(1).data_dir().join("zoo.cfg.dynamic.next"));
    set.start(1..=1);
    set.pod(1).await_log("there is later data in data-zk-2");
}

#[test]
fn an_empty_volume_joins_an_ensemble_that_has_grown_since_its_takeover() {
    let mut set = StatefulSet::new(3);
    set.scale(3);
    set.create(1, "/kept");
    set.objects().static_replicas = Some(1);
    set.pod(1).kill();
    set.lose_volume(1);
    set.start(1..=1);
    set.pod(1).await_log("joining the running ensemble");
    set.await_ready(1..=3);
    assert!(set.read(1, "/kept").is_some());
}

#[test]
fn an_empty_volume_copies_the_data_of_surplus_pods() {
    let mut set = StatefulSet::new(3);
    set.scale(3);
    set.create(1, "/kept");
    set.pod(1).kill();
    set.lose_volume(1);
    set.objects().replicas = 1;
    (2..=3).for_each(|id| set.delete(id));
    set.start(1..=1);
    for id in 2..=3 {
        assert_eq!(set.pod(id).await_exit().code(), Some(0));
    }
    set.await_ready(1..=1);
    assert!(set.read(1, "/kept").is_some());
}

#[test]
fn without_the_api_a_pod_waits_for_its_own_grace_period() {
    let mut set = StatefulSet::new(2);
    // This period leaves no time to wait, so the pod reports no obstacle before the timeout.
    set.objects().default_grace_s = Some(1);
    set.scale(2);
    set.objects().is_down = true;
    set.delete(2);
    set.pod(2).await_log("timed out waiting to stop");
    assert!(!set.pod(2).log().contains("waiting to stop: "));
}

#[test]
fn a_server_reports_the_size_that_its_quorum_needs() {
    let mut set = StatefulSet::new(2);
    set.scale(2);
    set.create(1, "/after-the-resize");
    (1..=2).for_each(|id| set.pod(id).kill());
    set.objects().pods.clear();
    set.objects().replicas = 1;
    set.start(1..=1);
    set.pod(1).await_log("Set the StatefulSet's replicas to 2");
    set.scale(2);
}

#[test]
fn idle_connections_do_not_fail_the_probes() {
    let mut set = StatefulSet::new(2);
    set.scale(1);
    let host = set.pod(1).address.host.clone();
    let connect = |_| std::net::TcpStream::connect((host.as_str(), api::PROBE_PORT)).unwrap();
    let _idle: Vec<_> = (0..100).map(connect).collect();
    assert!(api::is_ready(&host));
}

#[test]
fn check_prints_the_member_list_of_the_pod() {
    let mut set = StatefulSet::new(3);
    set.scale(1);
    let file = set.pod(1).config_file();
    fs::write(
        &file,
        fs::read_to_string(&file).unwrap() + "reconfigEnabled=true\n",
    )
    .unwrap();
    let mut check = std::process::Command::new(env!("CARGO_BIN_EXE_zkd"));
    let output = String::from_utf8(check.arg("check").arg(file).output().unwrap().stdout).unwrap();
    let list = output.split_once("# Member list").unwrap().1;
    assert!(
        list.contains("server.1=") && !list.contains("server.2="),
        "{list}"
    );
}

/// The manual's steps for a restore, with the data of a server outside the StatefulSet.
#[test]
fn a_backup_on_the_first_volume_becomes_the_ensemble() {
    let mut old = Node::standalone("");
    old.start();
    assert_eq!(old.connect().create("/kept", b"").err, 0);
    let mut set = StatefulSet::new(3);
    let (backup, volume) = (old.dir.path().join("backup"), set.pod(1).data_dir());
    for (command, paths) in [
        ("backup", [&old.data_dir(), &backup]),
        ("restore --new-ensemble=1", [&backup, &volume]),
    ] {
        let mut zkd = std::process::Command::new(env!("CARGO_BIN_EXE_zkd"));
        let output = zkd.args(command.split(' ')).args(paths).output().unwrap();
        assert!(output.status.success());
    }
    fs::write(volume.join("start-alone"), "").unwrap();
    set.scale(3);
    assert!(set.read(3, "/kept").is_some());
}
