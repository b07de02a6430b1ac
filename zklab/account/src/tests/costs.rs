//! Tests the rows of costs, their table and the summary.

use std::collections::BTreeMap;

use zklab_base::event::ClientWait;

use super::*;
use crate::costs::table::CostTable;

impl RecordedLab {
    /// Kills the leader of three servers, and restarts it after 200 ms. It has caught up 100 ms later.
    fn fail_over(&mut self, ms: u64, epoch: i64, outage_ms: u64) {
        let (old, new) = if epoch % 2 == 0 { (3, 2) } else { (2, 3) };
        let fault = json!({"id": "k", "fault": format!("kill leader (n{old})"), "what": "kill",
            "nodes": [NodeId(old)], "effective_us": 0});
        self.add(ms, old, "fault", "fault.on", fault.clone());
        self.add(
            ms,
            old,
            "proc",
            "node.exited",
            json!({"signal": 9, "expected": true}),
        );
        self.leave(ms + 1, 1);
        self.leave(ms + 1, new);
        self.elect(ms + outage_ms - 1, epoch, &[new, 1]);

        let start_ms = ms + outage_ms + 200;
        self.start(start_ms, old);
        self.add(start_ms, old, "fault", "fault.off", fault);
        self.serve(start_ms + 100, old, "follower", epoch);
    }

    fn harmless_fault(&mut self, name: &str, during_ms: Range<u64>) {
        let fault = json!({"id": name, "fault": name, "what": "clock", "effective_us": 0});
        self.add(during_ms.start, 0, "fault", "fault.on", fault.clone());
        self.add(during_ms.end, 0, "fault", "fault.off", fault);
    }

    fn lose_session(&mut self, client: &str, session: &str, during_ms: Range<u64>) {
        let loss = json!({"session": session, "client": client,
            "silent_us": length_us(&during_ms) * 1000, "timeout_us": 2_000_000});
        self.add(during_ms.end, 0, "client", "session.lost", loss);
    }

    fn table(&self) -> Vec<String> {
        text_of(&CostTable::new(&self.account().costs, |_| true))
    }
}

fn text_of(table: &CostTable<'_>) -> Vec<String> {
    let mut lines = Vec::new();
    for entry in &table.entries {
        for line in entry.lines() {
            let faults = line.faults.join(" ");
            lines.push(format!(
                "{}|{faults}|{}",
                line.at_us / 1000,
                line.figures.join("|")
            ));
        }
        lines.extend(entry.remarks());
    }
    lines.extend(table.describe_omitted());
    lines
}

#[test]
fn repeated_command_has_a_median_and_a_worst_line() {
    let mut lab = RecordedLab::new(3, "zkd");
    for (index, outage_ms) in [12, 61, 14].into_iter().enumerate() {
        lab.fail_over(1000 * (index as u64 + 1), index as i64 + 2, outage_ms);
    }
    lab.wait("java", 1, 2001..2089);
    lab.harmless_fault("pause n1", 5000..6000);

    let expected = [
        "1000|kill leader, 3 times: median|1 → 4, n2|13 ms|–",
        "2000|  worst||60 ms|88 ms",
        "5000|pause n1|–|–|–",
    ];
    assert_eq!(lab.table(), expected);
}

#[test]
fn overlapping_faults_share_a_row_and_split_the_epochs() {
    let mut lab = RecordedLab::new(3, "zkd");
    lab.fail_over(1000, 2, 11);
    lab.harmless_fault("throttle n1", 1900..5000);
    lab.fail_over(2000, 3, 1401);
    lab.fail_over(7000, 4, 11);
    lab.wait("java", 1, 2001..4001);
    lab.wait("python3", 1, 2001..3501);
    lab.lose_session("python3", "0x1", 2000..4500);
    lab.lose_session("java", "0x2", 2000..4500);
    lab.lose_session("java", "0x3", 2000..4500);
    lab.wait("java", 2, 9000..9070);

    let expected = [
        "1000|kill leader, 2 times: median|2 new|10 ms|–",
        "1000|  worst||10 ms|–",
        "2000|throttle n1 + kill leader (n2)|2 → 3, n3|1.4 s|2 s",
        "3 sessions lost: java 2, python3 1",
        "waits: java 2 s, python3 1.5 s",
        "9000|no fault|–|–|70 ms",
    ];
    assert_eq!(lab.table(), expected);
}

#[test]
fn period_lasts_until_the_server_has_caught_up() {
    for (from_ms, name) in [(1311, "kill leader (n3)"), (1312, "no fault")] {
        let mut lab = RecordedLab::new(3, "zkd");
        lab.fail_over(1000, 2, 11);
        lab.wait("java", 1, from_ms..from_ms + 90);

        let table = lab.table();
        let row = table.iter().find(|line| line.ends_with("|90 ms")).unwrap();
        assert!(row.contains(name), "{table:?}");
    }
}

#[test]
fn catch_up_is_listed_if_it_is_open_or_took_a_second() {
    for (length_ms, is_listed) in [(Some(999), false), (Some(1000), true), (None, true)] {
        let mut lab = RecordedLab::new(3, "zkd");
        lab.kill(1000, 1);
        lab.restart(2000, 1);
        if let Some(length_ms) = length_ms {
            lab.serve(2000 + length_ms, 1, "follower", 1);
        }

        let table = lab.table();
        assert_eq!(table[0], "1000|kill n1|–|–|–");
        assert_eq!(table.len() == 2, is_listed, "{table:?}");
    }
}

#[test]
fn row_names_at_most_three_faults() {
    for (count, names) in [(3, "f0 + f1 + f2"), (4, "1 earlier fault + f1 + f2 + f3")] {
        let mut lab = RecordedLab::new(3, "zkd");
        for index in 0..count {
            lab.harmless_fault(&format!("f{index}"), 1000 + index..3000);
        }
        lab.wait("java", 1, 2000..2100);
        assert_eq!(lab.table(), [format!("{}|{names}|–|–|100 ms", 999 + count)]);
    }
}

#[test]
fn each_wait_is_in_the_row_of_exactly_the_faults_that_it_overlaps() {
    let mut prng = Prng::new(6);
    for _ in 0..100 {
        let mut lab = RecordedLab::new(3, "zkd");
        let mut period = |length_max| {
            let from_ms = prng.between(100, 5000);
            from_ms..from_ms + prng.between(50, length_max)
        };
        let faults = Vec::from_iter((0..6).map(|index| (format!("f{index}"), period(2000))));
        for (name, during_ms) in &faults {
            lab.harmless_fault(name, during_ms.clone());
        }

        let mut expected: BTreeMap<Vec<String>, u64> = BTreeMap::new();
        for (index, wait) in (0..20).map(|_| period(600)).enumerate() {
            // Waits of one client with the same start would count as one.
            let is_repeated = lab
                .events
                .iter()
                .filter_map(ClientWait::of_event)
                .any(|known| known.from_us == wait.start * 1000);
            let client = if is_repeated {
                format!("c{index}")
            } else {
                "java".to_owned()
            };
            lab.wait(&client, 1, wait.clone());

            let overlaps = |(_, fault): &&(String, Range<u64>)| {
                fault.start <= wait.end && fault.end >= wait.start
            };
            let names = faults.iter().filter(overlaps).map(|(name, _)| name.clone());
            let longest_us = expected.entry(names.collect()).or_default();
            *longest_us = (length_us(&wait) * 1000).max(*longest_us);
        }
        for (name, _) in &faults {
            if !expected.keys().any(|names| names.contains(name)) {
                expected.insert(vec![name.clone()], 0);
            }
        }

        let mut account = lab.account();
        let found = account.costs.iter().map(|row| {
            let mut names = Vec::from_iter(row.faults.iter().map(|fault| fault.what.clone()));
            names.sort();
            (names, row.longest_us())
        });
        assert_eq!(BTreeMap::from_iter(found), expected);

        let before = account.clone();
        account.update_costs();
        assert_eq!(account, before, "the thinned waits yield the same rows");
    }
}

#[test]
fn short_table_keeps_crashes_then_lost_sessions_then_the_longest_times() {
    let mut lab = RecordedLab::new(3, "zkd");
    for (index, wait_ms) in [900, 100, 800, 700].into_iter().enumerate() {
        let ms = 5000 * (index as u64 + 1);
        lab.harmless_fault(&format!("f{index}"), ms..ms + 10);
        lab.wait("java", 1, ms..ms + wait_ms);
    }
    lab.lose_session("java", "0x1", 10_000..12_000);
    lab.add(
        30_000,
        1,
        "proc",
        "node.exited",
        json!({"signal": 6, "expected": false}),
    );

    let account = lab.account();
    let shortened = |lines_max| {
        let table = CostTable::new(&account.costs, |_| true).shortened(lines_max, |_| 1);
        let names = table
            .entries
            .iter()
            .map(|entry| entry.lines()[0].faults[0][..2].to_owned());
        (
            Vec::from_iter(names).join(" "),
            table.describe_omitted().unwrap_or_default(),
        )
    };
    for (lines_max, names, rest) in [
        (0, "n1", "4 more rows: waits up to 900 ms, 1 session lost"),
        (2, "f1 n1", "3 more rows: waits up to 900 ms"),
        (4, "f0 f1 f2 n1", "1 more row: waits up to 700 ms"),
        (5, "f0 f1 f2 f3 n1", ""),
    ] {
        assert_eq!(shortened(lines_max), (names.to_owned(), rest.to_owned()));
    }
}

#[test]
fn crash_lasts_until_the_start() {
    let mut lab = RecordedLab::new(3, "zkd");
    lab.add(
        1000,
        1,
        "proc",
        "node.exited",
        json!({"signal": 6, "expected": false}),
    );
    lab.wait("java", 2, 2000..2100);
    lab.start(3000, 1);
    lab.serve(3010, 1, "follower", 1);
    lab.wait("java", 2, 4000..4200);

    let table = lab.table();
    assert!(table[0].contains("n1 exited unexpectedly") && table[0].ends_with("100 ms"));
    assert_eq!(table[1..], ["4000|no fault|–|–|200 ms"]);
}

fn unmeasured(lab: &mut RecordedLab) {
    lab.add(
        0,
        0,
        "lab",
        "client.unmeasured",
        json!({"why": "TLS hides them"}),
    );
}

fn connect(lab: &mut RecordedLab) {
    lab.add(
        0,
        0,
        "client",
        "client.first_session",
        json!({"client": "java"}),
    );
}

fn lower_bound(lab: &mut RecordedLab) {
    let wait = json!({"took_us": 60_000, "client": "java", "is_lower_bound": true});
    lab.add(9000, 1, "client", "client.wait", wait);
}

fn resume(lab: &mut RecordedLab) {
    lab.lose_session("java", "0x1", 1000..2000);
    lab.lose_session("java", "0x2", 1000..2000);
    lab.add(
        3000,
        0,
        "client",
        "session.resumed",
        json!({"session": "0x1", "client": "java"}),
    );
}

#[test]
fn summary_gives_an_upper_bound_only_if_the_lab_knows_one() {
    type Addition = fn(&mut RecordedLab);
    let cases: [(&[Addition], u64, u64, &str); 11] = [
        (&[], 11, 0, "no client has connected"),
        (
            &[unmeasured],
            11,
            0,
            "TLS hides them; longest write pause 700 ms",
        ),
        (
            &[connect],
            101,
            0,
            "no client waited 50 ms or more; no session lost",
        ),
        (
            &[connect],
            102,
            0,
            "no wait of 50 ms was observed; no session lost",
        ),
        (
            &[connect],
            1001,
            500,
            "clients waited up to 500 ms; no session lost",
        ),
        (
            &[connect],
            1002,
            500,
            "clients waited at least 500 ms; no session lost",
        ),
        (
            &[connect, lower_bound],
            11,
            500,
            "clients waited at least 500 ms; no session lost",
        ),
        (
            &[connect, unmeasured],
            11,
            500,
            "clients waited at least 500 ms; no lost session was observed",
        ),
        (
            &[connect, resume],
            11,
            500,
            "clients waited up to 500 ms; 1 session lost",
        ),
        (
            &[connect, resume, unmeasured],
            11,
            500,
            "clients waited at least 500 ms; at least 1 session lost",
        ),
        // An earlier release did not follow the sessions.
        (&[], 11, 500, "clients waited up to 500 ms"),
    ];
    for (additions, outage_ms, wait_ms, expected) in cases {
        let mut lab = RecordedLab::new(3, "zkd");
        lab.fail_over(1000, 2, outage_ms);
        lab.write_pause(2000, 700);
        if wait_ms > 0 {
            lab.wait("java", 1, 1000..1000 + wait_ms);
        }
        additions.iter().for_each(|add| add(&mut lab));
        assert_eq!(lab.account().describe_clients(), expected);
    }
}

#[test]
fn waits_without_names_get_a_note() {
    for (client, count) in [("", 1), ("java", 0)] {
        let mut lab = RecordedLab::new(3, "zkd");
        lab.wait(client, 1, 100..200);
        let mut account = lab.account();
        account.update_costs();
        assert_eq!(account.notes.len(), count);
    }
}

#[test]
fn running_log_has_each_line_of_the_timeline_once_at_any_pace() {
    let mut lab = RecordedLab::new(3, "zkd");
    lab.fail_over(1000, 2, 11);
    lab.harmless_fault("isolate n1", 1400..6000);
    lab.fail_over(1500, 3, 2401);
    lab.kill(7000, 1);
    lab.events.sort_by_key(|event| event.t_us);

    let expected = [
        "kill leader (n3)",
        "n2 leads epoch 2, after 10 ms without a quorum",
        "start n3",
        "isolate n1",
        "kill leader (n2)",
        "n3 leads epoch 3, after 2.4 s without a quorum",
        "start n2",
        "healed: isolate n1",
        "kill n1",
    ];
    let mut prng = Prng::new(3);
    for step_max_ms in [5, 99, 700, 3000, 9000] {
        let mut log = RunningLog::new(500_000);
        let mut events = lab.events.iter().cloned().peekable();
        let mut lines = Vec::new();
        let mut now_us = 0;
        while now_us < 7_002_000 {
            now_us = 7_002_000.min(now_us + prng.between(1, step_max_ms) * 1000);
            log.extend(std::iter::from_fn(|| {
                events.next_if(|event| event.t_us <= now_us)
            }));
            lines.extend(log.take_lines(now_us));
        }
        assert_eq!(
            lines.len(),
            expected.len() - 1,
            "the last kill may still hit more servers"
        );

        lines.extend(log.take_last_lines(now_us));
        assert_eq!(
            Vec::from_iter(lines.iter().map(|line| &line.text)),
            expected
        );
    }
}

#[test]
fn running_log_holds_an_election_back_until_its_outage_has_ended() {
    let mut lab = RecordedLab::new(3, "zkd");
    lab.kill(1000, 3);
    (1..=2).for_each(|node| lab.leave(1003, node));
    lab.add(1100, 0, "lab", "epoch.bumped", json!({"from": 1, "to": 2}));
    lab.serve(1500, 2, "leader", 2);
    lab.serve(1501, 1, "follower", 2);

    let mut log = RunningLog::new(500_000);
    log.extend(lab.events);
    let lines = [1_400_000, 2_000_000].map(|until_us| log.take_lines(until_us));
    let texts = Vec::from_iter(lines.iter().flatten().map(|line| &line.text));
    assert_eq!(
        texts,
        ["kill n3", "n2 leads epoch 2, after 500 ms without a quorum"]
    );
}

#[test]
fn wait_is_unknown_only_if_no_client_could_be_timed() {
    for (has_client, cell) in [(false, "?"), (true, "–")] {
        let mut lab = RecordedLab::new(3, "zkd");
        lab.harmless_fault("f", 1000..2000);
        unmeasured(&mut lab);
        if has_client {
            connect(&mut lab);
        }
        assert_eq!(lab.table(), [format!("1000|f|–|–|{cell}")]);
    }
}
