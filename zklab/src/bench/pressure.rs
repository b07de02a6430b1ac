//! Closed-loop writers that keep running through elections. A client that loses its connection
//! immediately reconnects to the next server.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use super::engine::{Engine, Got};
use super::run::{Plan, many, one_by_one, open_sessions};
use super::work::Maker;
use crate::failure::Failure;

/// Interval at which the thread checks whether it should stop.
const LOOK_NS: u64 = 20_000_000;
/// Delay between two attempts to reconnect.
const RETRY_NS: u64 = 5_000_000;

/// Handle of the thread that runs the writers.
#[derive(Debug)]
pub struct Pressure {
    over: Arc<AtomicBool>,
    thread: JoinHandle<Result<u64, Failure>>,
}

impl Pressure {
    /// Opens the sessions of `plan`, creates its znodes and starts writing to them.
    ///
    /// # Errors
    /// Fails if the servers reject sessions or writes.
    pub fn start(plan: &Plan) -> Result<Self, Failure> {
        let mut engine = Engine::new()?;
        open_sessions(&mut engine, plan)?;
        let mut maker = Maker::new(plan.work, &plan.root(), plan.keys, plan.size, plan.seed);
        one_by_one(&mut engine, "create the root znode", |out| {
            maker.put_root(out)
        })?;
        many(
            &mut engine,
            "create the znodes",
            plan.keys,
            |number, out| {
                maker.put_key(number, out);
            },
        )?;
        let over = Arc::new(AtomicBool::new(false));
        let told = Arc::clone(&over);
        let plan = plan.clone();
        let thread = thread::spawn(move || press(engine, maker, &plan, &told));
        Ok(Self { over, thread })
    }

    /// Stops the writers and returns the number of acknowledged writes.
    ///
    /// # Errors
    /// Fails if polling the sockets failed or the thread panicked.
    pub fn finish(self) -> Result<u64, Failure> {
        self.over.store(true, Ordering::Release);
        self.thread.join().unwrap_or_else(|_| {
            Err(Failure::environment(
                "the thread of the writing clients panicked",
            ))
        })
    }
}

fn press(
    mut engine: Engine,
    mut maker: Maker,
    plan: &Plan,
    over: &AtomicBool,
) -> Result<u64, Failure> {
    let mut acked = 0;
    let mut servers: Vec<usize> = (0..plan.clients).collect();
    let mut away: Vec<usize> = Vec::new();
    let mut retry_ns = 0;
    for client in 0..plan.clients {
        write(&mut engine, client, plan.depth, &mut maker);
    }
    while !over.load(Ordering::Acquire) {
        for arrival in std::mem::take(&mut engine.arrivals) {
            match arrival.got {
                Got::Answer(err) => {
                    acked += u64::from(err == 0);
                    write(&mut engine, arrival.client, 1, &mut maker);
                }
                Got::Session => write(&mut engine, arrival.client, plan.depth, &mut maker),
                Got::Lost => away.push(arrival.client),
                Got::Pong | Got::Event => {}
            }
        }
        let now_ns = engine.now_ns();
        if !away.is_empty() && now_ns >= retry_ns {
            away.retain(|client| {
                servers[*client] += 1;
                let server: SocketAddr = plan.servers[servers[*client] % plan.servers.len()];
                let timeout: Duration = plan.session_timeout;
                engine.connect_again(*client, server, timeout).is_err()
            });
            retry_ns = now_ns + RETRY_NS;
        }
        let next_ns = match away.is_empty() {
            true => now_ns + LOOK_NS,
            false => retry_ns,
        };
        engine.poll(next_ns)?;
    }
    Ok(acked)
}

fn write(engine: &mut Engine, client: usize, count: usize, maker: &mut Maker) {
    for _ in 0..count {
        engine.send(client, 0, |out| maker.put(out));
    }
    engine.flush(client);
}
