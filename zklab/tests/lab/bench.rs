//! Tests `zklab bench` on real servers. Every benchmark must produce results, report them as JSON
//! and HTML, and clean up.

use std::path::Path;

use serde_json::Value;

use crate::fixture::LabFixture;

/// Runs a benchmark, asserts that it succeeds and leaves no lab running, and returns its JSON
/// report.
#[track_caller]
fn bench(lab: &LabFixture, args: &str) -> Value {
    let text = lab.expect(0, &format!("--json bench {args}"));
    let report: Value = serde_json::from_str(&text).unwrap_or_else(|_| panic!("{text}"));
    assert_eq!(report["v"], 1, "{text}");
    let labs = lab.expect(0, "ls");
    assert!(
        labs.contains("no lab is running"),
        "bench {args} left a lab running: {labs}"
    );
    report
}

/// Returns the metric `key` of one round of one compared server.
#[track_caller]
fn metric(report: &Value, side: usize, round: usize, key: &str) -> f64 {
    let value = &report["sides"][side]["rounds"][round]["figures"][key];
    value
        .as_f64()
        .unwrap_or_else(|| panic!("no {key}: {report}"))
}

fn zkd_path() -> String {
    let zkd = Path::new(env!("CARGO_BIN_EXE_zklab")).with_file_name("zkd");
    zkd.display().to_string()
}

#[test]
fn comparison_writes_json_html_and_svg() {
    let lab = LabFixture::new();
    let dir = lab.dir.path().display().to_string();
    let report = bench(
        &lab,
        &format!(
            "write --clients 2 --for 600ms --warm-up 10ms --rounds 2 --data tmpfs --bystanders \
             --against {} --html {dir}/page.html --svg {dir}/svg",
            zkd_path()
        ),
    );
    for side in 0..2 {
        for round in 0..2 {
            assert!(metric(&report, side, round, "rate") > 1.0);
            let warm_up = &report["sides"][side]["rounds"][round]["warm_up"];
            assert_eq!(
                *warm_up,
                serde_json::json!({"seconds": 0.01, "stable": null})
            );
            // At least two of the three servers fsync every write, though possibly in a batch.
            assert!(metric(&report, side, round, "syncs") > 0.0);
            assert!(metric(&report, side, round, "others_max") > 0.0);
        }
    }
    assert!(report["ratios"]["rate"]["median"].as_f64().unwrap() > 0.0);
    let page = std::fs::read_to_string(format!("{dir}/page.html")).unwrap();
    assert!(page.contains("<h2>Comparison") && page.contains("OPS/S"));
    for name in ["rate", "latency", "ratios"] {
        let svg = std::fs::read_to_string(format!("{dir}/svg/{name}.svg")).unwrap();
        assert!(svg.ends_with("</svg>"), "{svg}");
    }
}

#[test]
fn already_running_servers_can_be_compared() {
    let lab = LabFixture::new();
    lab.expect(0, "up --nodes 1");
    let status: Value = serde_json::from_str(&lab.expect(0, "--json status")).unwrap();
    let address = status["nodes"][0]["addr"].as_str().unwrap();
    let args = format!(
        "--json bench read --clients 2 --for 300ms --warm-up 10ms --servers {address} --against {address}"
    );
    let report: Value = serde_json::from_str(&lab.expect(0, &args)).unwrap();
    assert!(metric(&report, 1, 0, "rate") > 1.0);
    assert!(report["sides"][0]["rounds"][0]["figures"]["cpu"].is_null());
    lab.expect(0, "down");
}

/// At a fixed rate, throughput is stable as soon as the minimum warm-up time has passed.
#[test]
fn without_a_fixed_warm_up_the_server_is_warmed_until_throughput_is_stable() {
    let args = "read --nodes 1 --clients 2 --rate 200 --for 500ms --data tmpfs";
    let report = bench(&LabFixture::new(), args);
    let warm_up = &report["sides"][0]["rounds"][0]["warm_up"];
    assert_eq!(warm_up["stable"], true, "{report}");
    assert!(warm_up["seconds"].as_f64().unwrap() >= 6.0, "{report}");
    assert!(metric(&report, 0, 0, "rate") > 1.0);
}

/// One client's writes cannot share an fsync, however many of them belong to the warm-up.
#[test]
fn fsyncs_per_write_do_not_depend_on_the_warm_up() {
    let args = "write --nodes 1 --clients 1 --for 1s --warm-up 3s --data tmpfs";
    let report = bench(&LabFixture::new(), args);
    assert!(
        (0.5..1.5).contains(&metric(&report, 0, 0, "syncs")),
        "{report}"
    );
}

#[test]
fn slow_fsync_delays_every_write_and_is_refused_where_it_would_not() {
    let lab = LabFixture::new();
    let args = "write --clients 1 --for 1s --warm-up 10ms --data tmpfs --slow-fsync 100ms";
    let report = bench(&lab, args);
    assert!(metric(&report, 0, 0, "p50") >= 100_000.0, "{report}");
    assert!(
        report.to_string().contains("--slow-fsync 100ms"),
        "{report}"
    );

    for other in ["start", "floor", "--floor", "--against 127.0.0.1:1"] {
        let text = lab.expect(2, &format!("bench {other} --slow-fsync 1ms"));
        assert!(text.contains("--slow-fsync"), "{text}");
    }
}

#[test]
fn a_rate_without_effect_is_not_claimed() {
    for (mode, has_rate) in [("read", true), ("churn", false)] {
        let args = format!(
            "bench {mode} --nodes 1 --clients 2 --rate 50 --for 1s --warm-up 10ms --data tmpfs"
        );
        let text = LabFixture::new().expect(0, &args);
        assert_eq!(text.contains("fixed rate of 50"), has_rate, "{text}");
        assert_eq!(text.contains("--rate has no effect"), !has_rate, "{text}");
    }
}

#[test]
fn two_servers_can_share_a_data_directory() {
    let lab = LabFixture::new();
    let dir = tempfile::tempdir_in(lab.dir()).unwrap();
    let args = format!(
        "read --nodes 1 --clients 1 --keys 9 --for 1s --warm-up 10ms --data {} --against {}",
        dir.path().display(),
        zkd_path()
    );
    assert!(metric(&bench(&lab, &args), 1, 0, "rate") > 0.0);
    assert!(dir.path().join("n1").exists() && dir.path().join("against/n1").exists());
}

#[test]
fn election_benchmark_rejects_external_servers() {
    let lab = LabFixture::new();
    let text = lab.expect(2, "bench election --servers 127.0.0.1:1");
    assert!(text.contains("starts and kills servers"), "{text}");
}

#[test]
fn baseline_is_a_new_measurement_of_the_fastest_relay_mode_and_leaves_no_files() {
    let lab = LabFixture::new();
    let dir = tempfile::tempdir_in(lab.dir()).unwrap();
    let args = format!(
        "floor --for 300ms --warm-up 0ms --data {}",
        dir.path().display()
    );
    let report = bench(&lab, &args);
    let (baseline, modes) = report["sides"].as_array().unwrap().split_last().unwrap();
    assert!(
        baseline["name"] == "baseline" && modes.len() >= 4,
        "{report}"
    );
    let rate = |index: &usize| metric(&report, *index, 0, "rate");
    let fastest = (0..modes.len())
        .max_by(|first, second| rate(first).total_cmp(&rate(second)))
        .unwrap();
    let note = format!(
        "The fastest was: {}.",
        modes[fastest]["name"].as_str().unwrap()
    );
    assert!(report["notes"].to_string().contains(&note), "{report}");
    assert_ne!(baseline["rounds"], modes[fastest]["rounds"]);
    for key in ["p50", "cpu", "read_p50"] {
        assert!(metric(&report, modes.len(), 0, key) > 0.0);
    }
    assert_eq!(dir.path().read_dir().unwrap().count(), 0);
    assert!(
        lab.expect(2, "bench floor --against apache")
            .contains("--floor")
    );
}

/// Also checks the relays' response order: the load generator drops a connection whose responses
/// are out of order.
#[test]
fn relays_run_the_same_workload_and_contention_is_reported() {
    let args = "mix --ratio 1:1 --clients 6 --depth 4 --keys 9 --for 600ms --warm-up 10ms --data tmpfs --floor --connections-on 2";
    let report = bench(&LabFixture::new(), args);
    let baseline = report["floor"]["rounds"][0]["figures"]["rate"]
        .as_f64()
        .unwrap();
    let above = report["above_floor"][0]["rate"]["median"].as_f64().unwrap();
    assert!((above - baseline / metric(&report, 0, 0, "rate")).abs() < 1e-6);
    assert!(metric(&report, 0, 0, "core_queue") > 0.0);
    assert!((1.0..4.0).contains(&metric(&report, 0, 0, "growth_4")));
}

#[test]
fn start_benchmark_measures_first_write_and_memory() {
    let report = bench(
        &LabFixture::new(),
        "start --nodes 1 --data tmpfs --floor --for 200ms",
    );
    assert!(report["above_floor"][0]["first_write_1"]["median"].is_f64());
    assert!(metric(&report, 0, 0, "first_write_1") > 0.0);
    assert!(metric(&report, 0, 0, "memory_1") > 0.0);
}

#[test]
fn election_benchmark_measures_idle_and_loaded_failover() {
    let report = bench(
        &LabFixture::new(),
        "election --nodes 3 --kills 2 --clients 4 --warm-up 0ms --data tmpfs",
    );
    let samples = &report["sides"][0]["rounds"][0]["samples"];
    for name in ["quiet", "loaded"] {
        assert_eq!(samples[name].as_array().unwrap().len(), 2, "{report}");
        let slowest = metric(&report, 0, 0, &format!("{name}_max"));
        assert!(slowest >= metric(&report, 0, 0, &format!("{name}_median")));
    }
    assert!(metric(&report, 0, 0, "acked") > 0.0);
}

#[test]
fn tree_benchmark_measures_fill_restart_and_snapshot() {
    let report = bench(
        &LabFixture::new(),
        "tree --keys 3000 --clients 4 --rate 800 --for 2s --warm-up 100ms --data tmpfs",
    );
    for key in [
        "fill",
        "memory",
        "first_read",
        "memory_after",
        "pause",
        "calm",
    ] {
        assert!(metric(&report, 0, 0, key) > 0.0, "{key}");
    }
    assert!(metric(&report, 0, 0, "snapshots") >= 1.0);
}

#[test]
fn catch_up_benchmark_measures_lagging_and_empty_follower() {
    let report = bench(
        &LabFixture::new(),
        "catch-up --keys 2000 --behind 1500 --clients 4 --data tmpfs",
    );
    for key in ["behind", "empty", "behind_others_max", "empty_others_max"] {
        assert!(metric(&report, 0, 0, key) > 0.0, "{key}");
    }
}
