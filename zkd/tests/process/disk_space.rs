//! Tests servers on small volumes: real file systems in a mount namespace of their own.

use std::fs;
use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpStream;
use std::os::unix::fs::symlink;
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::time::SystemTime;

use nix::sys::statvfs::statvfs;
use zkd::jute::Record;
use zkd::record::opcode::OpCode;
use zkd::record::proto::SetDataRequest;
use zkd_proto::prng::Prng;

use crate::harness::{Ensemble, Node};

const MIB: u64 = 1 << 20;

/// Returns the option with which `unshare` creates a mount namespace, if this host permits one.
fn unshare_option() -> Option<&'static str> {
    let option = ["-m", "-rm"].into_iter().find(|option| {
        let output = Command::new("unshare").args([option, "true"]).output();
        output.is_ok_and(|output| output.status.success())
    });
    if option.is_none() {
        eprintln!("skipped: a small volume needs a mount namespace");
    }
    option
}

/// A tmpfs, which other processes reach through the root directory of the one that has mounted it.
struct SmallVolume {
    holder: Child,
    path: PathBuf,
}

impl SmallVolume {
    /// Mounts a volume, and makes the directory `name` of `node` a link to it.
    fn mount(node: &Node, name: &str, mib: u64) -> Self {
        let mount_point = node.dir.path().join(format!("{name}-volume"));
        fs::create_dir(&mount_point).unwrap();
        let script = format!("mount -t tmpfs -o size={mib}m none \"$0\" && echo && exec cat");
        let mut holder = Command::new("unshare")
            .args([unshare_option().unwrap(), "sh", "-c", &script])
            .arg(&mount_point)
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()
            .unwrap();
        let is_mounted = BufReader::new(holder.stdout.take().unwrap())
            .lines()
            .next()
            .is_some();
        assert!(is_mounted, "failed to mount a tmpfs");

        let path = PathBuf::from(format!(
            "/proc/{}/root{}",
            holder.id(),
            mount_point.display()
        ));
        let link = node.dir.path().join(name);
        if let Ok(myid) = fs::read(link.join("myid")) {
            fs::write(path.join("myid"), myid).unwrap();
        }
        let _ = fs::remove_dir_all(&link);
        symlink(&path, link).unwrap();
        Self { holder, path }
    }

    /// Fills the volume with another program's file, until `bytes` are free.
    fn leave_free(&self, bytes: u64) {
        let _ = fs::remove_file(self.path.join("other"));
        let space = statvfs(&self.path).unwrap();
        let excess = space.blocks_available() * space.fragment_size() - bytes;
        fs::write(self.path.join("other"), vec![1; excess as usize]).unwrap();
    }
}

impl Drop for SmallVolume {
    fn drop(&mut self) {
        // Waiting closes the holder's input.
        let _ = self.holder.wait();
    }
}

/// Overwrites `/value` with `total` bytes, in `depth` concurrent writes of `size` bytes.
fn overwrite(node: &Node, total: u64, size: u64, depth: u64) {
    let mut client = node.connect();
    client.create("/value", b"");
    let request = SetDataRequest {
        path: "/value".to_owned(),
        data: Some(vec![1; size as usize].into()),
        version: -1,
    };
    let request = request.to_vec();

    for _ in 0..total.div_ceil(size * depth) {
        let sent = (0..depth).all(|_| client.send(OpCode::SetData, &request).is_ok());
        let succeeded = sent && (0..depth).all(|_| client.receive().is_ok_and(|it| it.err == 0));
        assert!(succeeded, "{depth} writes of {size} bytes: {}", node.log());
    }
}

#[test]
fn a_server_whose_tree_fits_survives_writes_of_any_size_and_rate() {
    if unshare_option().is_none() {
        return;
    }
    for seed in 0..6 {
        let mut prng = Prng::new(seed);
        let volume_mib = prng.between(10, 20);
        let tree_percent = [0, 15, 30][seed as usize % 3];
        let size = prng.between(10_000, [50_000, 1_000_000][seed as usize / 3]);
        let depth = [1, prng.between(2, 40)][seed as usize % 2];

        let has_log_volume = seed == 2 || seed == 3;
        let mut node = Node::standalone(if has_log_volume {
            "dataLogDir=logs"
        } else {
            ""
        });
        let _data = SmallVolume::mount(&node, "data", volume_mib);
        let _logs = has_log_volume.then(|| SmallVolume::mount(&node, "logs", 8));
        node.start();

        let mut client = node.connect();
        let znode_count = volume_mib * MIB * tree_percent / 100 / 100_000;
        for number in 0..znode_count {
            assert_eq!(client.create(&format!("/{number}"), &[2; 100_000]).err, 0);
        }
        overwrite(&node, 2 * volume_mib * MIB, size, depth);

        let digest = node.metric("tree_digest");
        node.kill();
        node.start();
        assert_eq!(node.metric("tree_digest"), digest, "seed {seed}");
    }
}

#[test]
fn a_follower_survives_a_diff_and_bursts_that_exceed_its_volume() {
    if unshare_option().is_none() {
        return;
    }
    let mut ensemble = Ensemble::new(3, "");
    let _volume = SmallVolume::mount(&ensemble.nodes[0], "data", 3);
    ensemble.start_all();
    let [small, large, _] = &mut ensemble.nodes[..] else {
        unreachable!("there are three servers")
    };
    assert_eq!(large.connect().create("/value", b"").err, 0);
    small.connect().sync("/");
    let was_leader = small.four_letter("srvr").contains("Mode: leader");
    assert_eq!(small.stop(), Some(0));
    if was_leader {
        large.await_serving();
    }

    // The leader has 4 MiB of transactions in memory, and sends them as a DIFF.
    overwrite(large, 7 * MIB / 2, 100_000, 1);
    small.start();
    assert!(small.log().contains("DIFF"), "{}", small.log());
    assert_eq!(small.connect().get("/value").unwrap().0.len(), 100_000);

    // The follower cannot drop the log of uncommitted writes, so these must fit.
    overwrite(large, 12 * MIB, 50_000, 20);
    small.connect().sync("/");
    assert_eq!(small.metric("tree_digest"), large.metric("tree_digest"));
}

#[test]
fn history_is_purged_only_if_that_helps_and_never_the_operators_files() {
    if unshare_option().is_none() {
        return;
    }
    let mut node = Node::standalone("");
    let host = node.address.host.clone();
    let config = fs::read_to_string(node.config_file()).unwrap();
    let provider = "org.apache.zookeeper.metrics.prometheus.PrometheusMetricsProvider";
    let metrics = format!("metricsProvider.className={provider}\nmetricsProvider.httpHost={host}");
    fs::write(node.config_file(), config + &metrics).unwrap();
    let volume = SmallVolume::mount(&node, "data", 64);
    let dirs = ["discarded.1", "discarded.auto.1"].map(|name| volume.path.join(name));
    for dir in &dirs {
        fs::create_dir(dir).unwrap();
        fs::write(dir.join("log.1"), [1; 100_000]).unwrap();
    }
    for _ in 0..4 {
        node.start();
        overwrite(&node, 1, 1, 1);
        assert_eq!(node.stop(), Some(0));
    }
    let oldest = node.files("log.")[0].clone();

    volume.leave_free(12 * MIB);
    node.start();
    overwrite(&node, MIB, 200_000, 1);
    assert!(oldest.exists() && dirs[1].exists(), "{}", node.log());

    let mut stream = TcpStream::connect(format!("{host}:7000")).unwrap();
    stream.write_all(b"GET /metrics HTTP/1.0\r\n\r\n").unwrap();
    let mut page = String::new();
    stream.read_to_string(&mut page).unwrap();
    let gauge = page
        .lines()
        .find_map(|line| line.strip_prefix("zkd_disk_free_bytes{dir=\"dataDir\"} "));
    assert!((9 * MIB..=12 * MIB).contains(&gauge.unwrap().parse().unwrap()));

    assert_eq!(node.stop(), Some(0));
    volume.leave_free(0);
    node.start();
    assert!(!oldest.exists() && dirs[1].exists(), "{}", node.log());

    assert_eq!(node.stop(), Some(0));
    let discarded = fs::File::open(&dirs[1]).unwrap();
    discarded.set_modified(SystemTime::UNIX_EPOCH).unwrap();
    volume.leave_free(0);
    node.start();
    assert!(!dirs[1].exists(), "{}", node.log());
    assert!(dirs[0].join("log.1").exists());
    assert!(node.connect().get("/value").is_some());
}

#[test]
fn a_full_volume_keeps_the_fallback_of_a_corrupt_snapshot() {
    if unshare_option().is_none() {
        return;
    }
    let mut node = Node::standalone("");
    let volume = SmallVolume::mount(&node, "data", 16);
    for number in 0..4 {
        node.start();
        assert_eq!(node.connect().create(&format!("/{number}"), b"").err, 0);
        assert_eq!(node.stop(), Some(0));
    }
    let snapshots = node.files("snapshot.").into_iter();
    let zxid = |path: &PathBuf| u64::from_str_radix(path.extension()?.to_str()?, 16).ok();
    let newest = snapshots.max_by_key(zxid).unwrap();
    let mut bytes = fs::read(&newest).unwrap();
    let middle = bytes.len() / 2;
    bytes[middle] ^= 1;
    fs::write(&newest, bytes).unwrap();

    volume.leave_free(0);
    node.start();
    let mut client = node.connect();
    for number in 0..4 {
        assert!(
            client.get(&format!("/{number}")).is_some(),
            "{}",
            node.log()
        );
    }
}

#[test]
fn retained_files_stay_while_writes_fit_and_go_once_they_do_not() {
    if unshare_option().is_none() {
        return;
    }
    let mut node = Node::standalone("autopurge.snapRetainCount=10");
    let volume = SmallVolume::mount(&node, "data", 16);
    let discarded = volume.path.join("discarded.auto.1");
    fs::create_dir(&discarded).unwrap();
    fs::write(discarded.join("log.1"), [1; 3000]).unwrap();
    for _ in 0..4 {
        node.start();
        overwrite(&node, 1, 1, 1);
        assert_eq!(node.stop(), Some(0));
    }
    let files = [node.files("log."), node.files("snapshot.")].concat();

    for free_kib in [900, 600, 200] {
        volume.leave_free(free_kib << 10);
        node.start();
        overwrite(&node, 10, 10, 1);
        assert!(files.iter().all(|file| file.exists()), "{}", node.log());
        assert_eq!(node.stop(), Some(0));
    }

    node.start();
    overwrite(&node, 250_000, 250_000, 1);
    assert!(!files.iter().all(|file| file.exists()), "{}", node.log());
    assert!(discarded.exists(), "{}", node.log());
}

#[test]
fn a_tree_that_does_not_compress_survives_on_a_new_server() {
    if unshare_option().is_none() {
        return;
    }
    let mut node = Node::standalone("snapshot.compression.method=snappy");
    let _volume = SmallVolume::mount(&node, "data", 16);
    node.start();

    let mut prng = Prng::new(0);
    let value = Vec::from_iter((0..200_000).map(|_| prng.below(256) as u8));
    let mut client = node.connect();
    for number in 0..25 {
        assert_eq!(client.create(&format!("/{number}"), &value).err, 0);
    }
    overwrite(&node, 24 * MIB, 200_000, 1);
}
