//! Fuzzes admin requests, metrics scrapes and four-letter words through the sockets of an
//! in-process server. The first byte selects the port.

use std::io::{Read, Write};
use std::net::{Ipv4Addr, TcpStream};
use std::sync::LazyLock;
use std::thread;
use std::time::Duration;

use zkd_config::Config;
use zkd_runtime::{ServeOptions, serve};

/// Ports to choose from. The server opens the last one last, so it signals readiness.
const PORTS: [u16; 4] = [12_181, 7000, 18_080, 18_080];
/// Read timeout. It is short because an incomplete request gets no response.
const READ_TIMEOUT: Duration = Duration::from_millis(5);

static SERVER: LazyLock<Ipv4Addr> = LazyLock::new(|| {
    // Process ids have 22 bits, so no other process has this loopback address.
    let host = Ipv4Addr::from_bits(0x7f80_0000 | std::process::id());
    let tmp_dir = option_env!("CARGO_TARGET_TMPDIR").map_or_else(std::env::temp_dir, Into::into);
    let data = tempfile::tempdir_in(tmp_dir).unwrap().keep();
    let text = format!(
        "dataDir={}\nforceSync=no\npreAllocSize=16\nclientPort=12181\nclientPortAddress={host}\nmaxClientCnxns=0\n\
         4lw.commands.whitelist=*\nadmin.enableServer=true\nadmin.serverAddress={host}\nadmin.rateLimiterIntervalInMS=50\n\
         metricsProvider.className=org.apache.zookeeper.metrics.prometheus.PrometheusMetricsProvider\n\
         metricsProvider.httpHost={host}\nadmin.serverPort=18080\n",
        data.display()
    );
    let config = Config::parse_with_extra(&text, "zoo.cfg", Vec::new())
        .unwrap()
        .config;
    let server = thread::spawn(move || serve(&config, &ServeOptions::default()).unwrap());
    while TcpStream::connect((host, PORTS[3])).is_err() {
        assert!(!server.is_finished(), "the server failed to start");
        thread::yield_now();
    }
    host
});

pub(super) fn run(input: &[u8]) {
    let Some((selector, bytes)) = input.split_first() else {
        return;
    };
    let port = PORTS[usize::from(*selector) % PORTS.len()];
    let mut stream =
        TcpStream::connect((*SERVER, port)).expect("the server no longer accepts connections");
    stream.set_read_timeout(Some(READ_TIMEOUT)).unwrap();
    // Closes with a reset. Otherwise TIME_WAIT would exhaust the local ports within seconds.
    let socket = socket2::SockRef::from(&stream);
    socket.set_linger(Some(Duration::ZERO)).unwrap();
    let _ = stream.write_all(&[bytes, b"\r\n\r\n"].concat());
    let mut response = [0; 5];
    if stream.read_exact(&mut response).is_ok() && port != PORTS[0] {
        assert_eq!(&response, b"HTTP/");
    }
}
