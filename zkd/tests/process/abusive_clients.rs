//! Sends generated requests at the limits to a server with little memory, beside a well-behaved
//! client. The server may reject any of them, but must go on serving.

use std::io::{self, Write};
use std::sync::atomic::{AtomicBool, Ordering};

use zkd::ids::Xid;
use zkd::jute::{Record, Writer};
use zkd::record::data::{Acl, Id, perms};
use zkd::record::opcode::OpCode;
use zkd::record::proto::MultiHeader;
use zkd_proto::prng::Prng;
use zkd_state::auth::{IDENTITIES_MAX, IDENTITY_BYTES_MAX};

use crate::client::Client;
use crate::harness::Node;

const MEMORY_MAX: usize = 192 << 20;
/// `jute.maxbuffer`. A transaction may be twice as large.
const FRAME_MAX: usize = 256 << 10;
/// Bytes of a frame that are left for headers, paths and counts.
const FRAME_MARGIN: usize = 64;

type Request = (OpCode, Vec<u8>);

fn request(op: OpCode, write: impl FnOnce(&mut Writer<'_>)) -> Request {
    let mut body = Vec::new();
    write(&mut Writer::new(&mut body));
    (op, body)
}

fn auth(user: &str) -> Request {
    request(OpCode::Auth, |out| {
        out.int(0);
        out.string("digest");
        out.string(&format!("{user}:p"));
    })
}

fn set_acl(path: &str, mut acl: Vec<Acl>) -> Request {
    acl.push(Acl::world(perms::ADMIN | perms::READ));
    request(OpCode::SetAcl, |out| {
        out.string(path);
        out.vector(Some(&acl));
        out.int(-1);
    })
}

fn entry(scheme: &str, id: &str) -> Acl {
    let id = Id::new(scheme, id);
    Acl {
        perms: perms::ALL,
        id,
    }
}

fn read(op: OpCode, path: &str) -> Request {
    request(op, |out| {
        out.string(path);
        out.bool(true);
    })
}

fn multi(op: OpCode, (kind, body): &Request, bytes: usize) -> Request {
    let header = MultiHeader {
        kind: kind.code(),
        done: false,
        err: -1,
    };
    let one = [header.to_vec(), body.clone()].concat();
    (
        op,
        [one.repeat(bytes / one.len()), MultiHeader::END.to_vec()].concat(),
    )
}

/// Generator of the requests of one abusive connection.
struct Generator(Prng);

impl Generator {
    /// Returns a size that is at `limit` half of the time, and otherwise just above or far below.
    fn near(&mut self, limit: usize) -> usize {
        match self.0.below(4) {
            0 => limit + 2 * FRAME_MARGIN,
            1 => 1 + usize::try_from(self.0.below(limit as u64)).unwrap(),
            _ => limit - FRAME_MARGIN,
        }
    }

    /// Returns requests of the `kind`-th kind of abuse.
    fn generate(&mut self, kind: u64) -> Vec<Request> {
        let bytes = self.near(FRAME_MAX);
        let large_user = auth(&"u".repeat(self.near(IDENTITY_BYTES_MAX - FRAME_MARGIN)));
        let write = request(OpCode::SetData, |out| {
            out.string("/abused");
            out.buffer(None);
            out.int(-1);
        });

        match kind {
            // Long user names.
            0 => Vec::from_iter(
                (0..IDENTITIES_MAX).map(|n| auth(&format!("{n}{}", "u".repeat(bytes - 8)))),
            ),
            // Each write has a set of identities of its own.
            1 => (0..self.near(IDENTITIES_MAX))
                .flat_map(|n| [auth(&n.to_string()), write.clone()])
                .collect(),
            // A small ACL expands to a whole transaction.
            2 => {
                let user = auth(&"u".repeat(1000));
                let count = self.near(2 * FRAME_MAX) / 1050;
                let acl = Vec::from_iter((0..count).map(|n| entry("auth", &n.to_string())));
                [vec![user], vec![set_acl("/abused", acl); 400]].concat()
            }
            // Small requests with large responses.
            3 => {
                let who_am_i = (OpCode::WhoAmI, Vec::new());
                let pair = [write, who_am_i].into_iter().cycle().take(2000);
                std::iter::once(large_user).chain(pair).collect()
            }
            // The longest ACL is checked for each of the most operations.
            4 => {
                let address = |n: usize| entry("ip", &format!("10.0.{}.{}", n / 256, n % 256));
                let mut acl = Vec::from_iter((0..bytes / 26).map(address));
                acl.push(entry("ip", "127.0.0.0/8"));
                let reads = multi(OpCode::MultiRead, &read(OpCode::GetData, "/abused"), bytes);
                vec![
                    set_acl("/abused", acl),
                    multi(OpCode::Multi, &write, bytes),
                    reads,
                ]
            }
            // Watches on long and deep paths.
            _ => (0..200)
                .map(|n| read(OpCode::Exists, &format!("/{n}{}", "/a".repeat(bytes / 2))))
                .collect(),
        }
    }
}

/// Pipelines `requests`, until they are complete or the server closes the connection.
fn send_all(client: &mut Client, requests: &[Request]) {
    let mut stream = client.stream.try_clone().unwrap();
    std::thread::scope(|scope| {
        scope.spawn(move || -> io::Result<()> {
            requests.iter().try_for_each(|(op, body)| {
                stream.write_all(&zkd::client::request(Xid(1), *op, |out| out.raw(body)))
            })
        });
        let _closed = requests.iter().try_for_each(|_| client.receive().map(drop));
        let _ = client.stream.shutdown(std::net::Shutdown::Both);
    });
}

#[test]
fn requests_at_the_limits_do_not_stop_the_server() {
    let mut node = Node::standalone(&format!("jute.maxbuffer={FRAME_MAX}\nforceSync=no"));
    node.spawn_after(&format!("ulimit -d {}", MEMORY_MAX >> 10));
    node.await_serving();
    let mut bystander = node.connect();
    assert_eq!(bystander.create("/abused", b"").err, 0);
    assert_eq!(bystander.create("/own", b"").err, 0);

    let address = node.address.client();
    let is_done = AtomicBool::new(false);
    let abuse = |seed| {
        let mut generator = Generator(Prng::new(seed));
        for kind in 0..6 {
            let mut client = Client::connect(&address)?;
            send_all(&mut client, &generator.generate(kind));
        }
        io::Result::Ok(())
    };
    std::thread::scope(|scope| {
        scope.spawn(|| {
            let results = [1, 2]
                .map(|seed| scope.spawn(move || abuse(seed)))
                .map(|thread| thread.join());
            is_done.store(true, Ordering::Relaxed);
            assert!(results.iter().all(|result| matches!(result, Ok(Ok(())))));
        });
        while !is_done.load(Ordering::Relaxed) {
            assert_eq!(bystander.set("/own", b"1").err, 0);
        }
    });

    node.await_log("shorten the user names");
    assert_eq!(bystander.create("/after", b"").err, 0);
}
