//! Seeded outages, which an operator ends with nothing but the advice of `zkd status`.
//!
//! `ZKD_OUTAGE_SEEDS=FROM..TO` runs other seeds.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

use zkd_proto::prng::Prng;

use crate::data_state::{status, zkd};
use crate::harness::{Ensemble, Node, WAIT_TIMEOUT};
use crate::identity::{await_id, stop};
use crate::membership_safety::{create, has, start};

/// What has happened to a host since it was stopped.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Mishap {
    None,
    /// The server is not started, but can be.
    Down,
    /// The host never returns.
    Lost,
    Emptied,
    Restored,
    WrongLogDir,
    /// The log volume is gone for good.
    LostLogs,
}

struct Site {
    nodes: Vec<Node>,
    mishaps: Vec<Mishap>,
    running: BTreeSet<usize>,
    prng: Prng,
    /// True if the operator wants the other history: that of the backup, or of the emptied quorum.
    wants_other: bool,
    has_restored_all: bool,
    transcript: String,
}

fn log_dir(node: &Node) -> PathBuf {
    node.dir.path().join("log")
}

fn edit_config(node: &Node, edit: impl FnOnce(String) -> String) {
    let text = fs::read_to_string(node.config_file()).unwrap();
    fs::write(node.config_file(), edit(text)).unwrap();
}

fn empty(node: &Node) {
    fs::remove_dir_all(node.version_dir()).unwrap();
    fs::remove_dir_all(log_dir(node)).unwrap();
    fs::remove_file(node.data_dir().join("identity")).unwrap();
}

/// Returns true if a file below `dir` contains `text`.
fn is_in_a_file(dir: &Path, text: &str) -> bool {
    let mut grep = Command::new("grep");
    grep.args(["-rqF", "--devices=skip", text]).arg(dir);
    grep.status().unwrap().success()
}

/// Returns the indexes of the servers that `text` names right after `words`.
fn named_after(text: &str, words: &str) -> Option<Vec<usize>> {
    let (_, rest) = text.split_once(&format!("{words} server"))?;
    let tokens = rest.trim_start_matches('s').split([' ', ',', '.']);
    let tokens = tokens.filter(|token| !["", "and"].contains(token));
    let ids = tokens.map_while(|token| token.parse::<usize>().ok());
    Some(ids.map(|id| id - 1).collect())
}

impl Site {
    /// Returns stopped servers. All have `/early`, and all but the first `lagging` have `/late`.
    fn new(mut prng: Prng, count: usize, lagging: usize) -> Self {
        let mut nodes = Ensemble::new(count, "preAllocSize=64").nodes;
        for node in &nodes {
            edit_config(node, |text| {
                format!("{text}dataLogDir={}\n", log_dir(node).display())
            });
        }
        start(&mut nodes);
        create(&nodes[0], "/early");
        await_id(&mut nodes);
        assert!(nodes.iter().all(|node| has(node, "/early")));
        stop(&mut nodes);

        let mut backup = Command::new(env!("CARGO_BIN_EXE_zkd"));
        backup.arg("backup").arg(nodes[0].config_file());
        let backup = backup.arg(nodes[0].dir.path().join("backup")).output();
        assert!(backup.unwrap().status.success());

        start(&mut nodes[lagging..]);
        create(&nodes[lagging], "/late");
        assert!(nodes[lagging..].iter().all(|node| has(node, "/late")));
        stop(&mut nodes[lagging..]);
        Self {
            mishaps: vec![Mishap::None; count],
            nodes,
            running: BTreeSet::new(),
            wants_other: prng.one_in(2),
            prng,
            has_restored_all: false,
            transcript: String::new(),
        }
    }

    fn restore(&self, at: usize) {
        let backup = self.nodes[0].dir.path().join("backup");
        let command = format!("restore --replace {}", backup.display());
        zkd(&self.nodes[at], &command, 0);
    }

    /// Returns true if the server was not running, and its host exists.
    fn start(&mut self, at: usize) -> bool {
        let is_startable = self.mishaps[at] != Mishap::Lost && self.running.insert(at);
        if is_startable {
            self.nodes[at].spawn();
            self.nodes[at].await_log("Peer state changed");
        }
        is_startable
    }

    fn start_all(&mut self, servers: &[usize]) -> bool {
        let started = servers.iter().filter(|at| self.start(**at));
        started.count() > 0
    }

    fn stop_all(&mut self, servers: &[usize]) {
        for &at in servers {
            if self.running.remove(&at) {
                self.nodes[at].stop();
            }
        }
    }

    /// Follows the advice of random hosts until all running servers serve.
    fn operate(&mut self) {
        let deadline = Instant::now() + 3 * WAIT_TIMEOUT;
        loop {
            let statuses = self.running.iter().map(|&at| status(&self.nodes[at]));
            let outages = Vec::from_iter(statuses.filter(|status| status["serves"] != true));
            if outages.is_empty() {
                return;
            }
            assert!(Instant::now() < deadline, "{}{outages:#?}", self.transcript);

            let outage = self.prng.pick(&outages);
            let texts = |key: &str| -> Vec<String> {
                serde_json::from_value(outage[key].clone()).unwrap_or_default()
            };
            // An operator is slower than a new connection.
            let is_current = texts("members").iter().enumerate().all(|(at, line)| {
                let is_absent = line.contains("unreachable") || line.contains("no response");
                is_absent != self.running.contains(&at)
            });
            match texts("advice")
                .iter()
                .find(|step| is_current && self.follow(step))
            {
                Some(step) => self.transcript += &format!("{:?}: {step}\n", texts("members")),
                None => std::thread::sleep(Duration::from_millis(100)),
            }
        }
    }

    /// Runs one step of the advice. Returns false if that is impossible or changes nothing.
    fn follow(&mut self, step: &str) -> bool {
        if step.starts_with("To keep the restored data") && self.wants_other {
            let all = Vec::from_iter(
                (0..self.nodes.len()).filter(|at| self.mishaps[*at] != Mishap::Lost),
            );
            self.stop_all(&all);
            self.correct_log_dirs(&all);
            all.iter().for_each(|at| self.restore(*at));
            (self.has_restored_all, self.wants_other) = (true, false);
            self.start_all(&all)
        } else if let Some(servers) = named_after(step, "dataLogDir, on") {
            let corrected = self.correct_log_dirs(&servers);
            self.start_all(&corrected)
        } else if let Some(servers) = named_after(step, "Start") {
            self.start_all(&servers)
        } else if let Some(servers) = named_after(step, "`zkd recover` on") {
            zkd(&self.nodes[servers[0]], "recover", 0);
            true
        } else if step.contains("--dry-run") {
            self.keep_latest(step)
        } else if step.contains("To continue with the data of") {
            self.choose_history(step)
        } else {
            false
        }
    }

    fn correct_log_dirs(&mut self, servers: &[usize]) -> Vec<usize> {
        let mut wrong = servers.to_vec();
        wrong.retain(|at| self.mishaps[*at] == Mishap::WrongLogDir);
        self.stop_all(&wrong);
        for &at in &wrong {
            edit_config(&self.nodes[at], |text| text.replace("/log-new", "/log"));
            self.mishaps[at] = Mishap::None;
        }
        wrong
    }

    /// Keeps the data of the server with the latest readable transaction, if the step asks for it.
    fn keep_latest(&mut self, step: &str) -> bool {
        let zxid_after = |text: &str, words: &str| {
            let digits = text.split_once(words)?.1.split([',', '\n']).next()?;
            i64::from_str_radix(digits, 16).ok()
        };
        let mut servers = named_after(step, "stop").unwrap();
        self.stop_all(&servers);
        let readable = |at: &usize| {
            let output = zkd(&self.nodes[*at], "data keep --dry-run", 0);
            zxid_after(&output, "up to transaction 0x")
        };
        servers.sort_by_cached_key(|at| std::cmp::Reverse(readable(at)));

        let is_kept = readable(&servers[0]) > zxid_after(step, "is after 0x");
        for (place, &at) in servers.iter().enumerate() {
            let command = if place == 0 && is_kept {
                "keep"
            } else {
                "discard"
            };
            zkd(&self.nodes[at], &format!("data {command}"), 0);
        }
        self.start_all(&servers)
    }

    /// Discards the side that does not have the wanted history. Only emptied hosts have the other.
    fn choose_history(&mut self, step: &str) -> bool {
        for option in step.split("To continue").skip(1) {
            let side = named_after(option, "with the data of").unwrap();
            if (self.mishaps[side[0]] == Mishap::Emptied) == self.wants_other {
                let unwanted = named_after(option, "stop").unwrap();
                assert!(
                    self.nodes.len() > 3 || step.contains("the only copy"),
                    "{step}"
                );
                self.stop_all(&unwanted);
                for &at in &unwanted {
                    zkd(&self.nodes[at], "data discard", 0);
                }
                return self.start_all(&unwanted);
            }
        }
        false
    }

    fn assert_all_have(&self, path: &str, is_wanted: bool) {
        for &at in &self.running {
            let has_path = has(&self.nodes[at], path);
            assert_eq!(has_path, is_wanted, "{path} on {at}: {}", self.transcript);
        }
    }

    fn assert_is_in_a_file(&self, path: &str) {
        let mut dirs = self.nodes.iter().map(|node| node.dir.path());
        assert!(
            dirs.any(|dir| is_in_a_file(dir, path)),
            "{}",
            self.transcript
        );
    }
}

/// Most servers are down, empty, restored or misconfigured. One that has its data runs.
fn damaged_ensemble(seed: u64) {
    use Mishap::{Down, Emptied, Lost, LostLogs, Restored, WrongLogDir};
    let mut prng = Prng::new(seed);
    let count = if seed.is_multiple_of(2) { 3 } else { 5 };
    let lagging = prng.below(count as u64 / 2 + 1) as usize;
    let mut site = Site::new(prng, count, lagging);

    let survivor = site.prng.below(count as u64) as usize;
    for at in (0..count).filter(|at| *at != survivor) {
        let may_be_lost = site.mishaps.iter().filter(|it| **it == Lost).count() < count / 2;
        let mishaps = [
            Lost,
            Lost,
            Down,
            Emptied,
            Emptied,
            Restored,
            WrongLogDir,
            LostLogs,
        ];
        site.mishaps[at] = *site.prng.pick(&mishaps[if may_be_lost { 0 } else { 2 }..]);
        match site.mishaps[at] {
            Emptied => empty(&site.nodes[at]),
            Restored => site.restore(at),
            WrongLogDir => {
                edit_config(&site.nodes[at], |text| text.replace("/log\n", "/log-new\n"))
            }
            LostLogs => fs::remove_dir_all(log_dir(&site.nodes[at])).unwrap(),
            _ => {}
        }
    }
    let newest = &site.mishaps[lagging..];
    let has_late = newest
        .iter()
        .any(|it| matches!(it, Mishap::None | Down | WrongLogDir));
    site.transcript = format!("seed {seed}, {lagging} lagging, {:?}\n", site.mishaps);

    site.start(survivor);
    site.start_all(&Vec::from_iter(
        (0..count).filter(|at| site.mishaps[*at] != Down),
    ));
    site.operate();

    site.assert_all_have("/early", true);
    if site.has_restored_all {
        site.assert_all_have("/late", false);
    }
    match (has_late, site.has_restored_all) {
        (true, false) => site.assert_all_have("/late", true),
        (true, true) => site.assert_is_in_a_file("/late"),
        (false, _) => {}
    }
}

/// A quorum was emptied, and has accepted a write before the other servers returned.
fn two_histories(seed: u64) {
    let count = if seed.is_multiple_of(2) { 3 } else { 5 };
    let mut site = Site::new(Prng::new(seed), count, 0);
    site.wants_other = seed % 4 >= 2;
    site.transcript = format!("seed {seed}\n");

    let emptied = Vec::from_iter(0..=count / 2);
    for &at in &emptied {
        site.mishaps[at] = Mishap::Emptied;
        empty(&site.nodes[at]);
    }
    site.start_all(&emptied);
    site.operate();
    create(&site.nodes[0], "/other");
    await_id(&mut site.nodes[..emptied.len()]);

    site.start_all(&Vec::from_iter(0..count));
    site.operate();
    site.assert_all_have("/other", site.wants_other);
    site.assert_all_have("/late", !site.wants_other);
    site.assert_is_in_a_file(if site.wants_other { "/late" } else { "/other" });
}

/// Runs four seeds at a time. They spend most of their time waiting.
fn run_seeds(default: &str, case: fn(u64)) {
    let range = std::env::var("ZKD_OUTAGE_SEEDS").unwrap_or_else(|_| default.to_owned());
    let (from, to) = range.split_once("..").expect("FROM..TO");
    let seeds = Vec::from_iter(from.parse::<u64>().unwrap()..to.parse().unwrap());
    for seeds in seeds.chunks(4) {
        std::thread::scope(|scope| {
            for &seed in seeds {
                scope.spawn(move || case(seed));
            }
        });
    }
}

#[test]
fn the_advice_ends_an_outage_with_the_newest_writes() {
    run_seeds("0..8", damaged_ensemble);
}

#[test]
fn the_advice_ends_a_conflict_with_the_wanted_history() {
    run_seeds("0..4", two_histories);
}

#[test]
fn the_tools_report_a_conflict_with_another_ensemble() {
    let mut site = Site::new(Prng::new(0), 3, 0);
    let (survivor, emptied) = site.nodes.split_first_mut().unwrap();
    emptied.iter().for_each(empty);
    start(emptied);
    create(&emptied[0], "/other");
    await_id(emptied);

    survivor.spawn();
    survivor.await_log("the only copy");
    survivor.stop();
    for command in ["check", "data keep --dry-run"] {
        assert!(zkd(survivor, command, 0).contains("conflict (other-ensemble)"));
    }
}
