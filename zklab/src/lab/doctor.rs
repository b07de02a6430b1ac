//! `zklab doctor`: checks which features work on this host, and suggests a fix for each that does
//! not.

use std::net::{TcpListener, TcpStream};
use std::path::Path;
use std::time::Duration;

use serde::Serialize;
use zklab_base::clock::now_us;
use zklab_base::error::{Exit, LabError};
use zklab_base::id::NodeId;
use zklab_ensemble::disk::free_space;
use zklab_ensemble::node::{ServerKind, kind};
use zklab_ensemble::observe::stall::StallMeter;
use zklab_ensemble::supervisor::client::best_network;
use zklab_ensemble::supervisor::lab_dir::{DataLocation, RuntimeDir};
use zklab_net::links::{self, Loopback, NamespacedNetwork, NetKind};

use crate::context::Context;
use crate::output::Printer;

/// How long to watch the host for stalls.
const STALL_PROBE: Duration = Duration::from_millis(300);
/// A longer host stall makes all timings unreliable.
const STALL_MAX_US: u64 = 50_000;

/// Timeout for a loopback connection.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);

/// Result of one check.
#[derive(Debug, Serialize)]
struct CheckOutcome {
    name: &'static str,
    /// Whether the check passed.
    ok: bool,
    /// Whether every lab requires this feature.
    needed: bool,
    text: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    fix: Option<String>,
}

pub(crate) fn run(context: &Context) -> Exit {
    let out = &context.out;
    // This must precede the checks that enter a user namespace.
    let network = describe_default_network();
    let findings = [
        finding(
            "zkd",
            true,
            ServerKind::find(None).map(|kind| match kind {
                ServerKind::Zkd(path) => path.display().to_string(),
                ServerKind::Apache(path) => path,
            }),
        ),
        finding("network", true, Ok(network)),
        finding("loopback network", true, check_loopback()),
        finding("tun network", false, check_namespaces(NetKind::Tun)),
        finding("packet network", false, check_namespaces(NetKind::Packet)),
        finding("disk faults", false, check_disk_faults()),
        finding("lab directory", true, check_lab_directory()),
        finding("memory for data", false, check_tmpfs()),
        finding("processes", true, check_fd_limit()),
        finding("machine", false, check_stalls()),
        finding("Apache ZooKeeper", false, check_apache()),
    ];

    let exit = if findings.iter().any(|finding| finding.needed && !finding.ok) {
        Exit::Environment
    } else {
        Exit::Ok
    };

    out.json(&serde_json::json!({
        "v": 1,
        "cmd": "doctor",
        "ok": exit == Exit::Ok,
        "findings": findings,
    }));
    for finding in &findings {
        show(out, finding);
    }
    exit
}

fn finding(name: &'static str, needed: bool, found: Result<String, LabError>) -> CheckOutcome {
    let (ok, text, fix) = match found {
        Ok(text) => (true, text, None),
        Err(failure) => (false, failure.cause, failure.hint),
    };
    CheckOutcome {
        name,
        ok,
        needed,
        text,
        fix,
    }
}

fn show(out: &Printer, finding: &CheckOutcome) {
    let mark = match (finding.ok, finding.needed) {
        (true, _) => out.paint.green("ok     "),
        (false, true) => out.paint.red("missing"),
        (false, false) => out.paint.yellow("without"),
    };
    out.line(&format!("{mark}  {:<17} {}", finding.name, finding.text));
    if let Some(fix) = &finding.fix {
        out.line(&format!("{:27}→ {fix}", ""));
    }
}

fn check_disk_faults() -> Result<String, LabError> {
    zklab_ensemble::disk::check_host_support()?;
    Ok("fsync calls can be intercepted (`up --disk-faults`)".to_owned())
}

fn check_lab_directory() -> Result<String, LabError> {
    let root = RuntimeDir::open()?;
    let labs = root.list_running_and_clean_up()?.len();
    Ok(format!("{}, {labs} labs running", root.path().display()))
}

fn describe_default_network() -> String {
    let kind = best_network();
    format!("{kind}: {}", kind.description())
}

fn check_loopback() -> Result<String, LabError> {
    let nodes: Vec<NodeId> = (1..=5).map(NodeId).collect();
    let net = Loopback::claim(&nodes)?;
    let address = std::net::Ipv4Addr::new(127, 0, net.lab_number(), 1);
    let cannot = |error| {
        LabError::environment(format!("cannot connect to {address}: {error}"))
            .hint("ip link set lo up")
    };
    let listener = TcpListener::bind((address, 0)).map_err(cannot)?;
    let local_addr = listener.local_addr().map_err(cannot)?;
    TcpStream::connect_timeout(&local_addr, CONNECT_TIMEOUT).map_err(cannot)?;
    Ok(format!(
        "addresses from 127.0.{}.1 are free",
        net.lab_number()
    ))
}

/// Creates and discards a two-node network of this kind. The process must still be single-threaded.
fn check_namespaces(kind: NetKind) -> Result<String, LabError> {
    links::enter_user_namespace()?;
    let begin = now_us();
    NamespacedNetwork::create(kind, &[NodeId(1), NodeId(2)], 0)?;
    let took = zklab_base::clock::ms(now_us() - begin);
    let privileges = if links::is_in_own_user_namespace() {
        "in a user namespace"
    } else {
        "as root"
    };
    Ok(format!(
        "`zklab up --net {kind}` works {privileges}; created two nodes in {took} ms"
    ))
}

fn check_tmpfs() -> Result<String, LabError> {
    let shm = Path::new("/dev/shm");
    if DataLocation::with_enough_space() == DataLocation::Tmpfs {
        let free = free_space::check_headroom(shm)?;
        return Ok(format!(
            "/dev/shm, {} MiB free; fsync is a no-op there, so use --data disk for realistic \
             timings",
            free >> 20
        ));
    }
    Err(LabError::environment(
        "/dev/shm is missing or small; data is stored in /var/tmp, or else in TMPDIR",
    ))
}

/// Checks the soft open-file limit, which the servers inherit. Five servers need a few hundred
/// descriptors.
fn check_fd_limit() -> Result<String, LabError> {
    use nix::sys::resource::{Resource, getrlimit};
    let (soft, _) = getrlimit(Resource::RLIMIT_NOFILE).map_err(|error| {
        LabError::environment(format!("cannot read the resource limits: {error}"))
    })?;
    if soft < 256 {
        return Err(
            LabError::environment(format!("only {soft} open files are allowed"))
                .hint("ulimit -n 1024"),
        );
    }
    Ok(format!("{soft} open files allowed"))
}

fn check_stalls() -> Result<String, LabError> {
    let meter = StallMeter::start(Duration::MAX, |_, _| ());
    let begin = now_us();
    std::thread::sleep(STALL_PROBE);
    let longest = meter.longest_stall_us(begin, now_us());
    let text = format!(
        "longest stall in {} ms was {} ms",
        STALL_PROBE.as_millis(),
        zklab_base::clock::ms(longest)
    );
    if longest > STALL_MAX_US {
        return Err(LabError::environment(text)
            .hint("such stalls make timings unreliable; check the load of the host"));
    }
    Ok(text)
}

fn check_apache() -> Result<String, LabError> {
    if kind::apache_is_installed() {
        return Ok("Debian's package is installed: `zklab up --server apache`".to_owned());
    }
    Err(
        LabError::environment("not installed (only needed for `--server apache`)")
            .hint("apt-get install zookeeper, or download a release with --server apache:3.9.4"),
    )
}
