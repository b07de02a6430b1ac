//! A stand-in for the Kubernetes API, with one StatefulSet named `zk`.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{BufRead, BufReader, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::sync::{Arc, Mutex};

use serde_json::{Value, json};

use crate::harness::WAIT_TIMEOUT;

/// The default port of the probes.
pub(super) const PROBE_PORT: u16 = 2180;

/// The objects that the API returns.
#[derive(Default)]
pub(super) struct Objects {
    pub(super) replicas: usize,
    pub(super) static_replicas: Option<usize>,
    /// The host of each pod that exists, by server id.
    pub(super) pods: BTreeMap<usize, String>,
    /// The pods that are being deleted.
    pub(super) deleted: BTreeSet<usize>,
    /// The pods that are reported as ready whatever their state, as after the death of their node.
    pub(super) stale_ready: BTreeSet<usize>,
    /// Each claim that exists, by server id.
    pub(super) claims: BTreeMap<usize, Value>,
    /// True if the API closes each connection without a response.
    pub(super) is_down: bool,
    /// The grace period that the pods specify, in seconds.
    pub(super) default_grace_s: Option<u64>,
}

/// Serves `objects` until the test process ends, and returns the address.
pub(super) fn serve(objects: Arc<Mutex<Objects>>) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap().to_string();
    std::thread::spawn(move || {
        for stream in listener.incoming().flatten() {
            // A server may be killed in the middle of a request.
            let _ = respond(&stream, &objects);
        }
    });
    address
}

fn respond(mut stream: &TcpStream, objects: &Mutex<Objects>) -> Option<()> {
    let mut reader = BufReader::new(stream);
    let lines = (&mut reader).lines().map_while(Result::ok);
    let head: Vec<String> = lines.take_while(|line| !line.is_empty()).collect();
    let length = head
        .iter()
        .find_map(|it| it.strip_prefix("Content-Length: "));
    let mut body = vec![0; length?.parse().ok()?];
    reader.read_exact(&mut body).ok()?;
    let path = head.first()?.split(' ').nth(1)?;
    if objects.lock().unwrap().is_down {
        return None;
    }
    let (code, object) = match objects.lock().unwrap().handle(path, &body) {
        Some(object) => (200, object),
        None => (404, json!({"kind": "Status"})),
    };
    let response = format!("HTTP/1.0 {code} -\r\n\r\n{object}");
    stream.write_all(response.as_bytes()).ok()
}

impl Objects {
    fn handle(&mut self, path: &str, patch: &[u8]) -> Option<Value> {
        if path == "/apis/apps/v1/namespaces/default/statefulsets/zk" {
            let static_replicas = self.static_replicas.map(|count| count.to_string());
            return Some(json!({
                "metadata": {"annotations": {"zkd/static-replicas": static_replicas}},
                "spec": {"replicas": self.replicas},
            }));
        }
        let name = path.strip_prefix("/api/v1/namespaces/default/")?;
        if let Some(id) = name.strip_prefix("persistentvolumeclaims/data-zk-") {
            let claim = self.claims.get_mut(&id.parse().ok()?)?;
            if !patch.is_empty() {
                *claim = serde_json::from_slice(patch).unwrap();
            }
            return Some(claim.clone());
        }
        let id = name.strip_prefix("pods/zk-")?.parse().ok()?;
        let status = if is_ready(self.pods.get(&id)?) || self.stale_ready.contains(&id) {
            "True"
        } else {
            "False"
        };
        Some(json!({
            "metadata": {"deletionGracePeriodSeconds": self.deleted.contains(&id).then_some(300)},
            "spec": {"terminationGracePeriodSeconds": self.default_grace_s},
            "status": {"conditions": [{"type": "Ready", "status": status}]},
        }))
    }
}

/// Returns true if the readiness probe of the server on `host` succeeds.
pub(super) fn is_ready(host: &str) -> bool {
    let probe = || {
        let mut stream = TcpStream::connect((host, PROBE_PORT))?;
        stream.set_read_timeout(Some(WAIT_TIMEOUT))?;
        stream.write_all(b"GET /ready HTTP/1.1\r\n\r\n")?;
        std::io::read_to_string(stream)
    };
    probe().is_ok_and(|response| response.starts_with("HTTP/1.0 200"))
}
