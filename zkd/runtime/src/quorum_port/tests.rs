//! Links over loopback sockets: flow control and the reports to the event loop.

use std::collections::VecDeque;

use tokio::io::AsyncWriteExt;
use zkd_proto::time::Instant as Time;
use zkd_state::pipeline::ServerOptions;

use super::*;

const LIMITS: LinkLimits = LinkLimits {
    learner_record_bytes_max: 4 << 20,
    links_max: 9,
    user_timeout: Duration::from_secs(60),
};

/// Every process exceeds this soft limit, and it gives the smallest shares.
const NO_MEMORY: Option<u64> = Some(1);

type Inputs = tokio::sync::mpsc::UnboundedReceiver<DriverInput>;

/// This server's end of a link, and the peer's socket.
struct Pair {
    links: Arc<QuorumLinks>,
    stream: TcpStream,
    inputs: Inputs,
}

fn links(soft_limit: Option<u64>) -> (Arc<QuorumLinks>, Inputs) {
    let (core, inputs) = DriverSender::new();
    let mut options = ServerOptions::default();
    options.load.memory_soft_limit_bytes = soft_limit;
    let server = Arc::new(ZkServer::new(options, Time(0)));
    let links = QuorumLinks::new(core, server, LIMITS, PeerHandshake::default());
    (Arc::new(links), inputs)
}

async fn link(side: LinkRole, soft_limit: Option<u64>) -> Pair {
    let (links, inputs) = links(soft_limit);
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    let stream = TcpStream::connect(address).await.unwrap();
    let (accepted, peer) = listener.accept().await.unwrap();
    let outbox = Arc::new(Outbox::new(side));
    links.outboxes.lock().insert(LinkId(1), Arc::clone(&outbox));
    let running = (Arc::clone(&links), Arc::clone(&outbox));
    tokio::spawn(async move {
        let (links, outbox) = running;
        let stream = Stream::Plain(accepted);
        links.run(LinkId(1), stream, peer, outbox).await;
    });
    Pair {
        links,
        stream,
        inputs,
    }
}

/// Returns a proposal of about 1 KiB or, for every fifth number, one whose payload is shared.
fn proposal(number: u32) -> QuorumPacket {
    let repeats = if number.is_multiple_of(5) {
        25_000
    } else {
        250
    };
    let data = number.to_be_bytes().repeat(repeats);
    QuorumPacket::with_payload(packet::PROPOSAL, Zxid(number.into()), data)
}

#[tokio::test]
async fn a_mark_is_reported_only_after_the_packets_before_it_were_written() {
    let mut pair = link(LinkRole::Leader, NO_MEMORY).await;
    // The learner speaks first.
    pair.stream.write_all(&[0]).await.unwrap();
    // Far more than the sockets buffer.
    let numbers = 0..4000;
    let packets = numbers.clone().map(proposal).map(Outgoing::Packet);
    let packets = packets.chain([Outgoing::Flush]);
    pair.links.send(packets.map(|packet| (LinkId(1), packet)));
    for number in numbers {
        let expected = proposal(number).to_vec();
        let mut found = vec![0; expected.len()];
        pair.stream.read_exact(&mut found).await.unwrap();
        assert!(found == expected, "packet {number}");
        assert!(number > 1000 || pair.inputs.is_empty());
    }
    let input = pair.inputs.recv().await.unwrap();
    assert!(matches!(input, DriverInput::Peer(Input::Flushed(_))));
}

#[tokio::test]
async fn busy_leader_repeats_its_last_echo_for_a_heartbeat() {
    let mut pair = link(LinkRole::Leader, None).await;
    let heartbeat = QuorumPacket::with_payload(packet::HEARTBEAT, Zxid(7), vec![1, 2, 3]);
    let bytes = heartbeat.to_vec();
    pair.stream.write_all(&bytes).await.unwrap();
    pair.links.send([(LinkId(1), Outgoing::Packet(heartbeat))]);
    let mut echo = vec![0; bytes.len()];
    pair.stream.read_exact(&mut echo).await.unwrap();

    // This thread is the event loop, and computes from here on.
    let mut learner = pair.stream.into_std().unwrap();
    let began = Instant::now();
    let mut heartbeats = 0;
    while learner.peek(&mut echo).ok() != Some(bytes.len()) {
        assert!(began.elapsed() < Duration::from_secs(60));
        if began.elapsed() >= Duration::from_millis(100) * heartbeats {
            std::io::Write::write_all(&mut learner, &bytes).unwrap();
            heartbeats += 1;
        }
    }
    assert_eq!(echo, bytes);
}

#[test]
fn interleaved_packets_reach_their_own_links_in_order() {
    let (links, _inputs) = links(None);
    let open = [LinkId(1), LinkId(3)];
    for link in open {
        let outbox = Arc::new(Outbox::new(LinkRole::Leader));
        links.outboxes.lock().insert(link, outbox);
    }
    let commit = |zxid| QuorumPacket::without_payload(packet::COMMIT, Zxid(zxid));
    let packets = [3, 2, 1, 3, 1].into_iter().zip(1..);
    links.send(packets.map(|(link, zxid)| (LinkId(link), Outgoing::Packet(commit(zxid)))));
    for (link, zxids) in open.into_iter().zip([[3, 5], [1, 4]]) {
        let Some(Segment::Buffer(bytes)) = links.outboxes.lock()[&link].pop_with_close_flag().0
        else {
            panic!("nothing is queued");
        };
        assert_eq!(bytes, zxids.map(|zxid| commit(zxid).to_vec()).concat());
    }
}

#[tokio::test]
async fn a_learner_does_not_read_while_it_writes_a_snapshot() {
    let mut pair = link(LinkRole::Learner, None).await;
    let backlog = pair.links.backlog();
    let weight = backlog.accounted_bytes(&[zkd_replication::zab::Write::Snapshot(Zxid(1))]);
    backlog.add(weight);
    pair.stream.write_all(&proposal(1).to_vec()).await.unwrap();
    let early = tokio::time::timeout(Duration::from_millis(100), pair.inputs.recv()).await;
    assert!(early.is_err());
    backlog.remove(weight);
    let input = pair.inputs.recv().await.unwrap();
    assert!(matches!(
        input,
        DriverInput::Packets(PacketSource::Leader(_), ..)
    ));
}

#[tokio::test]
async fn a_snap_that_does_not_fit_beside_the_old_tree_asks_for_its_memory() {
    let mut pair = link(LinkRole::Learner, NO_MEMORY).await;
    let head = QuorumPacket::without_payload(packet::SNAP, Zxid(1)).to_vec();
    pair.stream.write_all(&head).await.unwrap();
    loop {
        match pair.inputs.recv().await.unwrap() {
            DriverInput::PeerWithPermit(Input::LeaderSending(_), _) => {}
            DriverInput::PeerWithPermit(Input::SnapshotNeedsMemory(LinkId(1)), _) => return,
            _ => panic!("unexpected input"),
        }
    }
}

#[tokio::test]
async fn a_leader_does_not_load_a_snapshot_from_a_learner() {
    let mut pair = link(LinkRole::Leader, None).await;
    let head = QuorumPacket::without_payload(packet::SNAP, Zxid(1)).to_vec();
    pair.stream.write_all(&head).await.unwrap();
    assert_eq!(pair.stream.read(&mut [0]).await.unwrap(), 0);
}

/// With syncLimit=5 and tickTime=4000, a link must survive 20 s without traffic, so a fixed 10 s
/// timeout would be too short.
#[tokio::test]
async fn tcp_user_timeout_follows_the_configuration() {
    let (links, _inputs) = links(None);
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let at = listener.local_addr().unwrap();
    let _stream = TcpStream::connect(at).await.unwrap();
    let (accepted, peer) = listener.accept().await.unwrap();
    let socket = std::os::fd::AsFd::as_fd(&accepted)
        .try_clone_to_owned()
        .unwrap();
    let outbox = Arc::new(Outbox::new(LinkRole::Leader));
    let running = links.run(LinkId(1), Stream::Plain(accepted), peer, outbox);
    tokio::select! {
        biased;
        () = running => panic!("the link ended too early"),
        () = std::future::ready(()) => {}
    }
    let timeout = SockRef::from(&socket).tcp_user_timeout().unwrap();
    assert_eq!(timeout, Some(LIMITS.user_timeout));
}

#[tokio::test]
async fn link_is_not_read_while_the_driver_lags() {
    let Pair {
        links,
        stream,
        mut inputs,
        ..
    } = link(LinkRole::Learner, None).await;
    let input_max = links.budget.link_input_max();
    let packet = QuorumPacket::with_payload(packet::PROPOSAL, Zxid(1), vec![7; 1 << 20]).to_vec();
    let total = 4 * input_max / packet.len();
    let (_, mut write) = stream.into_split();
    let size = packet.len();
    tokio::spawn(async move {
        for _ in 0..total {
            write.write_all(&packet).await.unwrap();
        }
    });
    let mut waiting = VecDeque::new();
    let mut most = 0;
    let mut taken = 0;
    while taken < total {
        let input = inputs.recv().await.unwrap();
        waiting.push_back(input);
        // Collect everything that arrives while no permit is released.
        while let Ok(Some(more)) =
            tokio::time::timeout(Duration::from_millis(30), inputs.recv()).await
        {
            waiting.push_back(more);
        }
        most = most.max(waiting.len());
        taken += waiting.drain(..).count();
    }
    assert!(
        most * size <= input_max + 2 * size,
        "{most} packets of {size} bytes waited"
    );
}

#[tokio::test]
async fn snapshot_progress_is_reported_to_the_driver() {
    let Pair {
        mut stream,
        mut inputs,
        ..
    } = link(LinkRole::Learner, None).await;
    let mut tree = Vec::new();
    let mut cursor = SnapshotCursor::new();
    assert!(cursor.next_chunk(&zkd_state::tree::DataTree::new(), &mut tree, usize::MAX));
    let head = QuorumPacket::without_payload(packet::SNAP, Zxid(1)).to_vec();
    stream.write_all(&head).await.unwrap();
    for byte in &tree {
        stream.write_all(&[*byte]).await.unwrap();
        tokio::time::sleep(SNAP_PROGRESS_NOTIFY_INTERVAL / 8).await;
        if let Ok(input) = inputs.try_recv() {
            assert!(matches!(
                input,
                DriverInput::PeerWithPermit(Input::LeaderSending(LinkId(1)), _)
            ));
            return;
        }
    }
    panic!("no progress was reported during {} bytes", tree.len());
}
