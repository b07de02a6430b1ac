//! Benchmarks the history checker, by default on 1,000,000 operations: `cargo run --release -p
//! zklab --example check_bench [OPERATIONS [CLIENTS [PERCENT]]]`.
//!
//! Writes a valid history of 16 registers to a temporary file, reads and checks it as `zklab check`
//! does, and prints the elapsed time and the peak memory use. By default there are 8 clients.
//! PERCENT of the `setData` requests get no response, and half of those take effect.

use std::fmt::Write as _;
use std::fs;
use std::time::Instant;

use zkd_proto::ids::{SessionId, Zxid};
use zkd_proto::prng::Prng;
use zklab::check::{Rule, check_history};
use zklab::history::{History, HistoryLine, OpKind, OpLine, Outcome};

fn main() {
    let argument = |index, default| {
        let text = std::env::args().nth(index);
        text.map_or(default, |text| {
            text.parse().expect("the arguments must be numbers")
        })
    };
    let count = argument(1, 1_000_000);
    let path =
        std::env::temp_dir().join(format!("zklab-check-bench-{}.ndjson", std::process::id()));
    let text = valid_history(count, argument(2, 8), argument(3, 0));
    fs::write(&path, &text).expect("the temporary directory is writable");
    let bytes = text.len();
    drop(text);
    let started = Instant::now();
    let history = History::open(&path).expect("the generated history is valid");
    let read = started.elapsed();
    let verdict = check_history(&history, &Rule::ALL);
    let total = started.elapsed();
    let _ = fs::remove_file(&path);
    let status = fs::read_to_string("/proc/self/status").unwrap_or_default();
    let peak = status
        .lines()
        .find(|line| line.starts_with("VmHWM"))
        .unwrap_or("VmHWM unknown");
    eprintln!(
        "{count} operations, {} MB: read in {read:.2?}, read and checked in {total:.2?}, \
         {}, {peak}",
        bytes >> 20,
        if verdict.is_clean() {
            "no violations"
        } else {
            "violations found"
        }
    );
}

/// Generates a valid history of 50 % reads and 50 % writes. Every 100th operation creates a
/// sequential znode.
fn valid_history(count: u32, clients: u32, lost_percent: u32) -> String {
    let mut prng = Prng::new(1);
    let mut text = String::from(
        "{\"k\":\"history\",\"v\":1,\"lab\":\"bench\",\"start_us\":0,\"root\":\"/load\"}\n",
    );
    let registers: Vec<String> = (0..16)
        .map(|number| format!("/load-0000000000/r/{number}"))
        .collect();
    let mut state = [(0_i64, 0_i64, -1_i32, 0_u32); 16];
    let (mut zxid, mut sequence) = (0_i64, 0);
    let mut frames = vec![0_u32; clients as usize];
    for id in 1..=count {
        let client = prng.below(clients.into());
        let at = usize::try_from(prng.below(16)).expect("below 16");
        let (czxid, mzxid, version, value) = &mut state[at];
        let kind = match (*version, prng.below(2)) {
            (-1, _) => OpKind::Create,
            (_, 0) => OpKind::Get,
            _ => OpKind::Set,
        };
        let mut line = OpLine::new(kind);
        let mut created = String::new();
        let is_lost = kind == OpKind::Set && prng.below(100) < lost_percent.into();
        line.path = Some(registers[at].as_str());
        if id % 100 == 99 {
            line.kind = OpKind::Create;
            line.sequential = true;
            zxid += 1;
            let _ = write!(created, "/load-0000000000/s/q-{sequence:010}");
            sequence += 1;
            (line.path, line.made, line.value) =
                (Some("/load-0000000000/s/q-"), Some(created.as_str()), id);
        } else if kind == OpKind::Get {
            line.value = *value;
        } else if is_lost && prng.one_in(2) {
            line.value = id;
        } else {
            zxid += 1;
            (*mzxid, *version, *value) = (zxid, *version + 1, id);
            if kind == OpKind::Create {
                *czxid = zxid;
            }
            line.value = id;
        }
        if !line.sequential && kind != OpKind::Create {
            (line.version, line.czxid, line.mzxid) = (*version, Zxid(*czxid), Zxid(*mzxid));
        }
        let frame = &mut frames[usize::try_from(client).expect("below CLIENTS")];
        *frame += 1;
        (line.id, line.xid, line.pos, line.conn) = (id, id.cast_signed(), *frame, 1);
        (line.client, line.session) = (
            u32::try_from(client).expect("below CLIENTS"),
            SessionId(0x100_0000_0000_0000 + client.cast_signed()),
        );
        (line.t0, line.t1) = (u64::from(id) * 10, u64::from(id) * 10 + 9);
        (line.zxid, line.outcome) = (Zxid(zxid), Outcome::Ok);
        if is_lost && !line.sequential {
            line.outcome = Outcome::Unknown;
            (line.version, line.czxid, line.mzxid) = (-1, Zxid::ZERO, Zxid::ZERO);
        }
        HistoryLine::Op(line).encode(&mut text);
    }
    text
}
