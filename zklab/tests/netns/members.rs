//! Tests adding and removing nodes that have their own links, and packet capture.

use std::collections::BTreeMap;
use std::path::Path;

use super::lab::json_lines;
use super::*;

fn text(output: &Output) -> String {
    String::from_utf8_lossy(&output.stdout).trim().to_owned()
}

pub(super) fn added_node_gets_links_and_can_be_removed() {
    add_and_remove_nodes(&LabFixture::new());
}

pub(super) fn unprivileged_user_can_add_and_remove_nodes() {
    add_and_remove_nodes(&LabFixture::unprivileged());
}

fn add_and_remove_nodes(lab: &LabFixture) {
    let up = lab.up("--nodes 3 --profile wan3");
    assert!(lab.run("cli create /a hello").status.success());
    let added = lab.json("add --observer");
    let addr = added["addr"].as_str().unwrap();
    assert!(
        addr.starts_with("127.77.") && addr.ends_with(".4"),
        "{added}"
    );
    assert!(added["synced"]["mode"].is_string(), "{added}");
    assert!(added["restarted"].as_array().unwrap().is_empty());
    assert_eq!(text(&lab.run("cli n4 get /a")), "hello");
    let shown = json_lines(&lab.run("--json link show"));
    assert_eq!(shown.len(), 12);
    let link = |name: &str| shown.iter().find(|link| link["link"] == name).unwrap();
    let sent = |to: &str| link(&format!("n4>{to}"))["sent"].as_u64().unwrap();
    assert!(sent("n1") + sent("n2") + sent("n3") > 0);
    let delay = |to: &str| link(&format!("n4>{to}"))["delay_us"].as_u64().unwrap();
    assert!(
        delay("n1") + delay("n2") + delay("n3") > 0,
        "the profile must apply to the new node too"
    );
    assert!(lab.run("exec n4 -- true").status.success());
    let cut = lab.json("partition isolate n4");
    assert_eq!(
        (&cut["links"].as_array().unwrap().len(), &cut["of"]),
        (&6, &12.into())
    );
    lab.json("heal --wait");
    let deadline = Instant::now() + WAIT_TIMEOUT;
    while !lab.run("cli n4 get /a").status.success() {
        assert!(Instant::now() < deadline, "n4 never rejoined");
    }
    let voter = lab.json("add");
    assert_eq!(
        (&voter["id"], &voter["voters"]),
        (&"n5".into(), &4.into()),
        "{voter}"
    );
    lab.await_equal_digests(5);
    lab.json("partition isolate n4");
    let removed = lab.json("rm n4");
    assert_eq!(removed["id"], "n4");
    let status = lab.json("status");
    assert_eq!(status["faults"].as_array().unwrap().len(), 0, "{status}");
    let shown = json_lines(&lab.run("--json link show"));
    assert_eq!(shown.len(), 12, "n1 n2 n3 n5");
    assert!(
        !shown
            .iter()
            .any(|link| link["link"].as_str().unwrap().contains("n4"))
    );
    lab.assert_rejected("exec n4 -- true", "no node");
    let halves = lab.json("partition halves");
    assert!(!halves["links"].to_string().contains("n4"), "{halves}");
    lab.json("heal --wait");
    lab.json("rm leader");
    let readded = lab.json("add --observer");
    assert!(
        lab.run(&format!("cli {} get /a", readded["id"].as_str().unwrap()))
            .status
            .success()
    );
    assert_ne!(readded["id"], "n4", "node names must not be reused");
    let data = up["data_dir"].as_str().unwrap().to_owned();
    lab.json("down");
    lab.assert_nothing_left();
    assert!(!Path::new(&data).exists());
}

/// Contents of a pcapng file: the packets by interface name, and their comments.
#[derive(Debug, Default)]
struct Capture {
    packets: BTreeMap<String, Vec<Vec<u8>>>,
    comments: Vec<String>,
}

fn u32_at(bytes: &[u8], at: usize) -> u32 {
    u32::from_le_bytes(bytes[at..at + 4].try_into().unwrap())
}

/// Parses the options of a pcapng block as `(code, value)` pairs.
fn options(mut bytes: &[u8]) -> Vec<(u16, Vec<u8>)> {
    let mut found = Vec::new();
    while bytes.len() >= 4 {
        let code = u16::from_le_bytes([bytes[0], bytes[1]]);
        let length = usize::from(u16::from_le_bytes([bytes[2], bytes[3]]));
        if code == 0 {
            break;
        }
        found.push((code, bytes[4..4 + length].to_vec()));
        bytes = &bytes[4 + length.next_multiple_of(4)..];
    }
    found
}

/// Parses a complete pcapng file. Panics on a truncated block.
fn parse_pcapng(mut bytes: &[u8]) -> Capture {
    let mut capture = Capture::default();
    let mut names = Vec::new();
    assert_eq!(u32_at(bytes, 0), 0x0a0d_0d0a);
    while !bytes.is_empty() {
        let length = u32_at(bytes, 4) as usize;
        let (block, rest) = bytes.split_at(length);
        assert_eq!(u32_at(block, length - 4) as usize, length);
        let body = &block[8..length - 4];
        match u32_at(block, 0) {
            1 => {
                assert_eq!(body[..2], [228, 0], "raw IPv4 packets");
                let name = options(&body[8..]).into_iter().find(|(code, _)| *code == 2);
                names.push(String::from_utf8(name.unwrap().1).unwrap());
            }
            6 => {
                let name = names[u32_at(body, 0) as usize].clone();
                let count = u32_at(body, 12) as usize;
                assert_eq!(u32_at(body, 16) as usize, count);
                let packet = body[20..20 + count].to_vec();
                capture.packets.entry(name).or_default().push(packet);
                for (code, text) in options(&body[20 + count.next_multiple_of(4)..]) {
                    assert_eq!(code, 1);
                    capture.comments.push(String::from_utf8(text).unwrap());
                }
            }
            _ => {}
        }
        bytes = rest;
    }
    capture
}

/// Captures a fixed number of packets into a file and checks them.
fn check_capture_to_file(lab: &LabFixture) {
    let report = lab.json("pcap n1 -o some.pcapng --count 20");
    assert_eq!(
        (&report["packets"], &report["left_out"]),
        (&20.into(), &0.into())
    );
    let capture = parse_pcapng(&std::fs::read(lab.dir.path().join("some.pcapng")).unwrap());
    assert_eq!(capture.packets.values().map(Vec::len).sum::<usize>(), 20);
    for (name, packets) in &capture.packets {
        assert!(name.contains("n1"), "{name}");
        let (from, to) = name.split_once('>').unwrap();
        for packet in packets {
            assert_eq!(packet[0] >> 4, 4);
            let number = |name: &str| name[1..].parse::<u8>().unwrap();
            // Both addresses must be in the lab's own subnet.
            assert_eq!(packet[12..15], packet[16..19]);
            assert_eq!(packet[12..14], [127, 77]);
            assert_eq!((packet[15], packet[19]), (number(from), number(to)));
            let length = usize::from(u16::from_be_bytes([packet[2], packet[3]]));
            assert_eq!(length, packet.len(), "the packet is truncated");
        }
    }
}

pub(super) fn pcap_records_packets_and_drops() {
    let lab = LabFixture::new();
    lab.up(&format!("--nodes 3 {FREQUENT_PINGS}"));
    check_capture_to_file(&lab);
    // Captures to stdout until SIGINT, while a node is added and a fault is injected.
    let mut child = lab
        .command("pcap -o -")
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .unwrap();
    let mut stdout = child.stdout.take().unwrap();
    let mut head = vec![0; 8];
    stdout.read_exact(&mut head).unwrap();
    lab.json("add --observer");
    lab.json("partition isolate n3");
    let deadline = Instant::now() + WAIT_TIMEOUT;
    let dropped = || {
        let links = json_lines(&lab.run("--json link show n3"));
        links
            .iter()
            .map(|link| link["dropped"].as_u64().unwrap())
            .sum::<u64>()
    };
    while dropped() == 0 {
        assert!(Instant::now() < deadline, "no packet was dropped");
    }
    let reader = std::thread::spawn(move || {
        stdout.read_to_end(&mut head).unwrap();
        head
    });
    kill(
        Pid::from_raw(child.id().try_into().unwrap()),
        Signal::SIGINT,
    )
    .unwrap();
    let bytes = reader.join().unwrap();
    let mut stderr = String::new();
    child
        .stderr
        .take()
        .unwrap()
        .read_to_string(&mut stderr)
        .unwrap();
    assert!(child.wait().unwrap().success(), "{stderr}");
    let capture = parse_pcapng(&bytes);
    assert!(
        capture.packets.keys().any(|name| name.starts_with("n4>")),
        "{:?}",
        capture.packets.keys()
    );
    assert!(
        capture
            .comments
            .iter()
            .any(|text| text.contains("dropped on the link")),
        "{:?}",
        capture.comments
    );
    assert!(stderr.contains("packets"), "{stderr}");
    lab.assert_rejected("pcap -o x.pcapng n9", "no node");
    assert!(!lab.dir.path().join("x.pcapng").exists());
    lab.json("up other --nodes 1 --net loopback");
    lab.assert_rejected(
        "-L other pcap -o x.pcapng",
        "do not pass through the emulator",
    );
    lab.json("down other");
    lab.json("down");
    lab.assert_nothing_left();
}

pub(super) fn active_faults_apply_to_added_nodes() {
    let lab = LabFixture::new();
    lab.up("--nodes 5");
    lab.assert_rejected("partition n1,n2 n2,n3", "n2 is in two groups");
    assert_eq!(
        lab.json("partition n1,n2 n3,n4,n5")["links"]
            .as_array()
            .unwrap()
            .len(),
        12
    );
    lab.json("link set all --delay 1ms");
    lab.json("link set n3>all --rate 1gbit");
    lab.json("link set n3:n4 --jitter 1ms");
    lab.json("link set n4 --dup 1%");
    lab.json("heal l5");
    lab.json("wait n3 n4 n5");
    lab.json("add --observer");
    lab.json("add --observer");
    let links = json_lines(&lab.run("--json link show n6 n7"));
    assert_eq!(links.len(), 22);
    for link in links {
        let name = link["link"].as_str().unwrap();
        assert_eq!(
            link["cut"],
            name.contains("n1") || name.contains("n2"),
            "{link}"
        );
        assert_eq!(link["rate_bps"] != 0, name.starts_with("n3>"), "{link}");
        assert!(
            link["delay_us"] == 1000 && link["jitter_us"] == 0 && link["duplicate"] == 0.0,
            "{link}"
        );
    }
    assert_eq!(lab.json("heal --wait")["serving"], 5);
}
