//! Sends the four-letter words `mntr`, `srvr` and `dsta`, and parses their output.

use std::collections::BTreeMap;
use std::io;
use std::time::Duration;

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::time::timeout;
use zkd_proto::ids::Zxid;
use zklab_base::event::{HexZxid, Role};

use super::{Digest, ProbeResult};
use crate::links::UnconnectedSocket;

/// Maximum number of bytes read from a response; more than any `mntr` output.
const RESPONSE_MAX: u64 = 1 << 20;

/// Sends a four-letter word and reads the complete response.
///
/// # Errors
/// Fails if the server is unreachable or does not finish in time.
pub async fn send(dial: UnconnectedSocket, word: &str, time_limit: Duration) -> io::Result<String> {
    let exchange = async {
        let mut stream = dial.socket.connect(dial.to).await?;
        stream.write_all(word.as_bytes()).await?;
        let mut text = Vec::new();
        stream.take(RESPONSE_MAX).read_to_end(&mut text).await?;
        Ok(String::from_utf8_lossy(&text).into_owned())
    };
    match timeout(time_limit, exchange).await {
        Ok(answer) => answer,
        Err(_) => Err(io::ErrorKind::TimedOut.into()),
    }
}

/// Returns the reason for which a zkd server does not lead although it has a quorum, if it gives one.
pub async fn query_waiting_reason(dial: UnconnectedSocket, time_limit: Duration) -> Option<String> {
    let response = send(dial, "dsta", time_limit).await.ok()?;
    let data: serde_json::Value = serde_json::from_str(&response).ok()?;
    Some(data["waiting_message"].as_str()?.to_owned())
}

/// Parses the output of `mntr` and `srvr`.
#[must_use]
pub fn parse_status(mntr: &str, srvr: &str) -> ProbeResult {
    let values: BTreeMap<&str, &str> = mntr
        .lines()
        .filter_map(|line| line.split_once('\t'))
        .map(|(key, value)| (key, value.trim()))
        .collect();
    let number = |key: &str| values.get(key).and_then(|text| text.parse::<f64>().ok());
    // With the Prometheus provider, a count is a float such as `5.0` or `1.0E7`.
    let count = |key: &str| number(key).and_then(|value| value.to_string().parse::<u64>().ok());
    let field = |name: &str| {
        srvr.lines()
            .find_map(|line| line.strip_prefix(name)?.strip_prefix(':'))
            .map(str::trim)
    };

    let role = parse_role(
        values
            .get("zk_server_state")
            .copied()
            .or_else(|| field("Mode")),
    );
    let serves = role != Role::Looking;
    let zxid = values
        .get("zk_last_zxid")
        .copied()
        .or_else(|| field("Zxid"));
    let zxid = zxid.and_then(parse_zxid).filter(|_| serves);
    let reported_epoch = values
        .get("zk_current_epoch")
        .or_else(|| values.get("zk_epoch"))
        .and_then(|text| text.parse::<i64>().ok());

    let version = values
        .get("zk_version")
        .copied()
        .or_else(|| field("Zookeeper version"))
        .map(|text| {
            text.split([',', '-', ' '])
                .next()
                .unwrap_or(text)
                .to_owned()
        });

    ProbeResult {
        role,
        zxid,
        epoch: reported_epoch.or_else(|| zxid.map(|zxid| Zxid(zxid.0).epoch().0)),
        connections: count("zk_num_alive_connections").map(|open| open.saturating_sub(1)),
        synced_followers: count("zk_synced_followers"),
        digest: parse_digest(&values),
        znodes: count("zk_znode_count"),
        version,
        fsync_p99_ms: number("zk_p99_fsynctime"),
    }
}

/// Parses the role in `zk_server_state` or `Mode:`. A server that reports none is taken to be
/// LOOKING.
fn parse_role(name: Option<&str>) -> Role {
    match name {
        Some("leader") => Role::Leader,
        Some("follower") => Role::Follower,
        Some("observer") => Role::Observer,
        Some("standalone") => Role::Standalone,
        _ => Role::Looking,
    }
}

/// Parses the data tree digest and its zxid. Only zkd reports them.
fn parse_digest(values: &BTreeMap<&str, &str>) -> Option<Digest> {
    let value = values.get("zk_tree_digest")?;
    let zxid = values
        .get("zk_tree_digest_zxid")
        .or_else(|| values.get("zk_last_zxid"))?;
    Some(Digest {
        zxid: parse_zxid(zxid)?,
        value: format!("{:016x}", parse_zxid(value)?.0),
    })
}

/// Parses a number in hexadecimal with `0x` (`srvr`, and `mntr` of earlier versions) or in decimal
/// (`mntr`, for metrics collectors).
fn parse_zxid(text: &str) -> Option<HexZxid> {
    HexZxid::parse(text).or_else(|| text.parse().ok().map(HexZxid))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_apache_3_8_leader() {
        let monitor = "zk_version\t3.8.0-5a02a05eddb59aee6ac762f7ea82e92a68eb9c0f, built on 2023\n\
            zk_server_state\tleader\nzk_peer_state\tleading - broadcast\nzk_num_alive_connections\t3\n\
            zk_synced_followers\t4\nzk_znode_count\t5\nzk_p99_fsynctime\t2.0\n";
        let server = "Zookeeper version: 3.8.0\nZxid: 0x200000003\nMode: leader\nNode count: 5\n";
        let answer = parse_status(monitor, server);
        assert_eq!(answer.role, Role::Leader);
        assert_eq!(answer.zxid, Some(HexZxid(0x2_0000_0003)));
        assert_eq!(answer.epoch, Some(2));
        assert_eq!(answer.connections, Some(2));
        assert_eq!(answer.synced_followers, Some(4));
        assert_eq!(answer.version.as_deref(), Some("3.8.0"));
        assert_eq!(answer.digest, None);
    }

    #[test]
    fn parses_zkd_digest_and_zxid() {
        let monitor = "zk_server_state\tfollower\nzk_current_epoch\t3\nzk_last_zxid\t0x200000003\n\
            zk_tree_digest_zxid\t0x200000003\nzk_tree_digest\t0x0000000151c6d660\n";
        let answer = parse_status(monitor, "");
        assert_eq!(answer.epoch, Some(3));
        let digest = answer.digest.unwrap();
        assert_eq!(digest.zxid, HexZxid(0x2_0000_0003));
        assert_eq!(digest.value, "0000000151c6d660");
    }

    #[test]
    fn parses_decimal_zxid_and_digest() {
        let monitor = "zk_server_state\tfollower\nzk_current_epoch\t2\nzk_last_zxid\t8589934595\n\
            zk_tree_digest_zxid\t8589934595\nzk_tree_digest\t-2\n";
        let answer = parse_status(monitor, "");
        assert_eq!(answer.zxid, Some(HexZxid(0x2_0000_0003)));
        let digest = answer.digest.unwrap();
        assert_eq!(digest.zxid, HexZxid(0x2_0000_0003));
        assert_eq!(digest.value, "fffffffffffffffe");
    }

    #[test]
    fn non_serving_server_is_looking() {
        let text = "This ZooKeeper instance is not currently serving requests\n";
        let answer = parse_status(text, text);
        assert_eq!(answer.role, Role::Looking);
        assert_eq!((answer.zxid, answer.epoch), (None, None));
    }
}
