//! Counts the round trips between servers that each operation takes in an idle ensemble, and
//! compares them with `testdata/sim/round_trips.txt`. `ZKD_REWRITE=1` regenerates that file.

use std::fmt::Write as _;

use zkd_proto::ids::ServerId;
use zkd_proto::prng::Prng;
use zkd_proto::record::opcode::OpCode;

use crate::network::Network;
use crate::profile::{RunProfile, ensemble};
use crate::world::{Plan, World};

/// Round-trip time of every link. A scripted fsync takes 1 ms, or 30 ms on a slow disk.
const ROUND_TRIP_US: u64 = 20_000;
/// Number of measurements, of which the median counts: a periodic PING may interfere with one.
const SAMPLES: usize = 5;
/// The follower from which sessions move.
const OLD_SERVER: ServerId = ServerId(1);

#[derive(Clone, Copy)]
enum Operation {
    Read,
    Write,
    Sync,
    NewSession,
    Reconnect,
    MoveFromClosed,
    MoveFromOpen,
}

const OPERATIONS: [(Operation, &str); 7] = [
    (Operation::Read, "read"),
    (Operation::Write, "write"),
    (Operation::Sync, "sync"),
    (Operation::NewSession, "new session"),
    (
        Operation::Reconnect,
        "reconnect to the same server and read",
    ),
    (
        Operation::MoveFromClosed,
        "move and read, old connection closed",
    ),
    (
        Operation::MoveFromOpen,
        "move and read, old connection open",
    ),
];

/// Returns an ensemble with one observer and one client. The voter with the highest id leads.
fn serving_ensemble(voters: u64) -> World {
    let plan = Plan {
        scripted: true,
        ..Plan::new(0)
    };
    let profile = RunProfile {
        view: ensemble(voters, 1, ""),
        ..RunProfile::fault_free(voters)
    };
    let network = Network::fault_free(Prng::new(0));
    let mut world = World::from_parts(plan, Prng::new(0), profile, 1, network);

    for id in 1..=voters + 1 {
        world.start(ServerId(id.cast_signed()));
    }
    world.run_until(world.now_us + 2_000_000, |_| false);
    assert_eq!(world.leader(), Some(ServerId(voters.cast_signed())));

    world.network.delay_us = (ROUND_TRIP_US / 2, ROUND_TRIP_US / 2);
    world.clients[0].timeout_ms = 20_000;
    world
}

/// Waits for the client's response. Returns the time that it took, without the client's own link.
fn await_response_us(world: &mut World) -> u64 {
    let began_us = world.now_us;
    let has_response = world.run_until(began_us + 1_000_000, |world| world.clients[0].is_idle());
    assert!(has_response, "{:?}", world.checks.violations());
    world.now_us - began_us - ROUND_TRIP_US
}

fn connect_us(world: &mut World, server: ServerId) -> u64 {
    world.close_from_client_side(0);
    world.connect_to(0, server);
    await_response_us(world)
}

/// Connects the client, and returns the time that `operation` then takes at `server`.
fn measure_us(world: &mut World, operation: Operation, server: ServerId) -> u64 {
    let is_move = matches!(
        operation,
        Operation::MoveFromClosed | Operation::MoveFromOpen
    );
    connect_us(world, if is_move { OLD_SERVER } else { server });
    world.run_until(world.now_us + 7 * ROUND_TRIP_US, |_| false);

    match operation {
        Operation::Read | Operation::Write | Operation::Sync => {}
        Operation::NewSession => {
            world.clients[0].forget_session();
            return connect_us(world, server);
        }
        Operation::Reconnect | Operation::MoveFromClosed => {
            world.close_from_client_side(0);
            world.connect_to(0, server);
        }
        Operation::MoveFromOpen => {
            world.clients[0].on_disconnect();
            world.connect_to(0, server);
        }
    }

    // A read directly follows its connect request, so that the client's link hides no waiting.
    let client = &mut world.clients[0];
    let request = match operation {
        Operation::Write => client.create("/sequential", 2),
        Operation::Sync => client.sync("/"),
        _ => client.read(OpCode::GetData, "/", false),
    };
    world.send_client_bytes(0, request);
    await_response_us(world)
}

fn median_round_trips(world: &mut World, operation: Operation, server: ServerId) -> u64 {
    let mut times_us = [(); SAMPLES].map(|()| measure_us(world, operation, server));
    times_us.sort_unstable();
    // Less than a quarter of a round trip is the time for an fsync and for split packets.
    (times_us[SAMPLES / 2] + ROUND_TRIP_US * 3 / 4) / ROUND_TRIP_US
}

/// Returns the round trips of `operation`, and whether it takes longer with slow disks.
fn describe_cost(voters: u64, operation: Operation, server: ServerId) -> String {
    let mut world = serving_ensemble(voters);
    let round_trips = median_round_trips(&mut world, operation, server);

    for server in &mut world.servers {
        server.slow_until_us = u64::MAX;
    }
    if median_round_trips(&mut world, operation, server) > round_trips {
        return format!("{round_trips} + fsync");
    }
    round_trips.to_string()
}

#[test]
fn round_trips_match_the_transcript() {
    let mut text = "# Round trips between servers, without other load\n".to_owned();
    for voters in [3, 5] {
        let title = format!("{voters} voters");
        writeln!(text, "\n{title:<40}leader      follower    observer").unwrap();
        for (operation, name) in OPERATIONS {
            let [leader, follower, observer] = [voters, 2, voters + 1]
                .map(|id: u64| describe_cost(voters, operation, ServerId(id.cast_signed())));
            writeln!(text, "{name:<40}{leader:<12}{follower:<12}{observer}").unwrap();
        }
    }

    let path = concat!(
        env!("CARGO_MANIFEST_DIR"),
        "/../testdata/sim/round_trips.txt"
    );
    zkd_proto::golden::assert_golden(path, &text);
}
