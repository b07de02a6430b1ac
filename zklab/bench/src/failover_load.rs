//! Closed-loop writers that keep running through elections. A client that loses its connection
//! immediately reconnects to the next server.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use zklab_base::error::LabError;

use crate::engine::{ClientEventLoop, ConnectionEvent};
use crate::run::{BenchPlan, create_keys, create_root, open_sessions};
use crate::workload::RequestGenerator;

/// Interval at which the thread checks whether it should stop.
const STOP_CHECK_INTERVAL_NS: u64 = 20_000_000;
/// Delay between two attempts to reconnect.
const RETRY_NS: u64 = 5_000_000;

/// Handle of the thread that runs the writers.
#[derive(Debug)]
pub struct FailoverLoad {
    stop: Arc<AtomicBool>,
    thread: JoinHandle<Result<u64, LabError>>,
}

impl FailoverLoad {
    /// Opens the sessions of `plan`, creates its znodes and starts writing to them.
    ///
    /// # Errors
    /// Fails if the servers reject sessions or writes.
    pub fn start(plan: &BenchPlan) -> Result<Self, LabError> {
        let mut engine = ClientEventLoop::new()?;
        open_sessions(&mut engine, plan)?;
        let mut generator = create_root(&mut engine, plan)?;
        create_keys(&mut engine, plan, &mut generator)?;
        let stop = Arc::new(AtomicBool::new(false));
        let thread_stop = Arc::clone(&stop);
        let plan = plan.clone();
        let thread = thread::spawn(move || run_writers(engine, generator, &plan, &thread_stop));
        Ok(Self { stop, thread })
    }

    /// Stops the writers and returns the number of acknowledged writes.
    ///
    /// # Errors
    /// Fails if polling the sockets failed or the thread panicked.
    pub fn finish(self) -> Result<u64, LabError> {
        self.stop.store(true, Ordering::Release);
        self.thread.join().unwrap_or_else(|_| {
            Err(LabError::environment(
                "the thread of the writing clients panicked",
            ))
        })
    }
}

fn run_writers(
    mut engine: ClientEventLoop,
    mut generator: RequestGenerator,
    plan: &BenchPlan,
    stop: &AtomicBool,
) -> Result<u64, LabError> {
    let mut acked = 0;
    let mut servers: Vec<usize> = (0..plan.clients).collect();
    let mut disconnected: Vec<usize> = Vec::new();
    let mut retry_ns = 0;

    for client in 0..plan.clients {
        write(&mut engine, client, plan.depth, &mut generator);
    }

    while !stop.load(Ordering::Acquire) {
        for arrival in std::mem::take(&mut engine.events) {
            match arrival.event {
                ConnectionEvent::Response(err) => {
                    acked += u64::from(err == 0);
                    write(&mut engine, arrival.client, 1, &mut generator);
                }
                ConnectionEvent::SessionOpened => {
                    write(&mut engine, arrival.client, plan.depth, &mut generator)
                }
                ConnectionEvent::Lost => disconnected.push(arrival.client),
                ConnectionEvent::Pong | ConnectionEvent::WatchEvent => {}
            }
        }

        let now_ns = engine.now_ns();
        if !disconnected.is_empty() && now_ns >= retry_ns {
            disconnected.retain(|client| {
                servers[*client] += 1;
                let server: SocketAddr = plan.servers[servers[*client] % plan.servers.len()];
                let timeout: Duration = plan.session_timeout;
                engine.reconnect(*client, server, timeout).is_err()
            });
            retry_ns = now_ns + RETRY_NS;
        }

        let next_ns = if disconnected.is_empty() {
            now_ns + STOP_CHECK_INTERVAL_NS
        } else {
            retry_ns
        };
        engine.poll(next_ns)?;
    }
    Ok(acked)
}

fn write(
    engine: &mut ClientEventLoop,
    client: usize,
    count: usize,
    generator: &mut RequestGenerator,
) {
    for _ in 0..count {
        engine.send(client, 0, |out| generator.put_next_request(out));
    }
    engine.flush(client);
}
