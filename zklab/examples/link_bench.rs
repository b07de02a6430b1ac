//! Measures throughput and latency between two nodes of a lab. One end sends, and the other
//! receives and echoes. Used by `scripts/bench`.
//!
//! ```text
//! zklab exec n2 -- link_bench serve &
//! zklab exec n1 -- link_bench ask 10.77.0.2     prints gbit_s, ping_p50_us and ping_p99_us
//! ```

use std::io::{Read, Write};
use std::net::{TcpListener, TcpStream, UdpSocket};
use std::time::{Duration, Instant};

/// TCP port of the throughput test. Lab servers use neither this port nor `PING_PORT`.
const STREAM_PORT: u16 = 5101;
const PING_PORT: u16 = 5102;
/// Duration of the throughput test.
const SEND_DURATION: Duration = Duration::from_secs(2);
const PINGS: usize = 2000;
/// Pause between pings, so that the host is as idle as it is between heartbeats.
const PING_INTERVAL: Duration = Duration::from_millis(1);

fn main() -> std::io::Result<()> {
    let args: Vec<String> = std::env::args().skip(1).collect();
    match args.iter().map(String::as_str).collect::<Vec<_>>()[..] {
        ["serve"] => serve(),
        ["ask", host] => measure(host),
        _ => {
            writeln!(
                std::io::stderr(),
                "usage: link_bench serve | link_bench ask HOST"
            )?;
            std::process::exit(2);
        }
    }
}

/// Receives one TCP stream, then echoes UDP pings until the client finishes or times out.
fn serve() -> std::io::Result<()> {
    let stream = TcpListener::bind(("0.0.0.0", STREAM_PORT))?;
    let pings = UdpSocket::bind(("0.0.0.0", PING_PORT))?;
    let (mut stream, _) = stream.accept()?;
    let mut buffer = vec![0; 1 << 20];
    let mut total = 0_u64;
    loop {
        match stream.read(&mut buffer)? {
            0 => break,
            count => total += count as u64,
        }
    }
    stream.write_all(&total.to_be_bytes())?;
    pings.set_read_timeout(Some(Duration::from_secs(5)))?;
    while let Ok((count, from)) = pings.recv_from(&mut buffer) {
        pings.send_to(&buffer[..count], from)?;
        if count == 1 {
            break;
        }
    }
    Ok(())
}

fn measure(host: &str) -> std::io::Result<()> {
    let mut stream = retry(|| TcpStream::connect((host, STREAM_PORT)))?;
    let block = vec![7; 1 << 20];
    let start = Instant::now();
    while start.elapsed() < SEND_DURATION {
        stream.write_all(&block)?;
    }
    stream.shutdown(std::net::Shutdown::Write)?;
    let mut total = [0; 8];
    stream.read_exact(&mut total)?;
    let bits = u64::from_be_bytes(total) as f64 * 8.0;
    let gbit_s = bits / start.elapsed().as_secs_f64() / 1e9;

    let pings = UdpSocket::bind(("0.0.0.0", 0))?;
    pings.connect((host, PING_PORT))?;
    pings.set_read_timeout(Some(Duration::from_secs(1)))?;
    let mut took_us: Vec<f64> = Vec::with_capacity(PINGS);
    let mut buffer = [0; 64];
    for _ in 0..PINGS {
        std::thread::sleep(PING_INTERVAL);
        let start = Instant::now();
        pings.send(&[0; 32])?;
        pings.recv(&mut buffer)?;
        took_us.push(start.elapsed().as_secs_f64() * 1e6);
    }
    pings.send(&[0])?;
    took_us.sort_by(f64::total_cmp);
    let quantile = |share: f64| took_us[(PINGS as f64 * share) as usize];
    writeln!(
        std::io::stdout(),
        "{{\"gbit_s\":{gbit_s:.1},\"ping_p50_us\":{:.0},\"ping_p99_us\":{:.0}}}",
        quantile(0.5),
        quantile(0.99)
    )
}

/// Retries `attempt` for up to 5 s, because the other end may not be listening yet.
fn retry<T>(mut attempt: impl FnMut() -> std::io::Result<T>) -> std::io::Result<T> {
    let start = Instant::now();
    loop {
        match attempt() {
            Err(error) if start.elapsed() < Duration::from_secs(5) => {
                std::thread::sleep(Duration::from_millis(20));
                drop(error);
            }
            other => return other,
        }
    }
}
