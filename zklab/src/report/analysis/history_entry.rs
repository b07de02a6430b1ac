//! One line of a history or of a check's witness. `zklab::history` describes the format.

use serde::{Deserialize, Deserializer};
use serde_json::Value;
use zkd_proto::ids::{SessionId, Xid, Zxid};
use zklab_base::event::HexZxid;

/// What an entry records.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum EntryKind {
    Op,
    /// A watch event.
    Event,
    Open,
    Lost,
    Expired,
    /// A znode at the end of the run.
    Final,
    /// A logged transaction.
    Txn,
    /// A znode in which two servers differ.
    Znode,
    #[default]
    #[serde(other)]
    Other,
}

/// How an operation ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum EntryOutcome {
    Ok,
    Failed,
    Unknown,
}

/// The fields of all kinds of entries. A field that an entry lacks is `None` or empty.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(default)]
pub(crate) struct HistoryEntry {
    #[serde(rename = "k")]
    pub(crate) kind: EntryKind,
    pub(crate) id: u64,
    #[serde(rename = "c")]
    pub(crate) client: Option<u64>,
    #[serde(rename = "s", deserialize_with = "hex_session")]
    pub(crate) session: Option<SessionId>,
    pub(crate) conn: Option<u32>,
    pub(crate) xid: Option<i32>,
    /// The server of a transaction or znode.
    pub(crate) node: String,
    pub(crate) op: String,
    pub(crate) path: String,
    /// The operations of a multi.
    pub(crate) parts: Vec<Self>,
    #[serde(rename = "seq")]
    pub(crate) is_sequential: bool,
    #[serde(rename = "eph")]
    pub(crate) is_ephemeral: bool,
    #[serde(rename = "watch")]
    pub(crate) sets_watch: bool,
    #[serde(rename = "exp")]
    pub(crate) expected_version: Option<i64>,
    #[serde(rename = "t0")]
    pub(crate) sent_us: Option<u64>,
    #[serde(rename = "t1")]
    pub(crate) answered_us: Option<u64>,
    /// Time of an entry that is no operation.
    #[serde(rename = "at")]
    pub(crate) at_us: Option<u64>,
    #[serde(rename = "out")]
    pub(crate) outcome: Option<EntryOutcome>,
    pub(crate) code: i32,
    #[serde(rename = "made")]
    pub(crate) created_path: Option<String>,
    #[serde(rename = "z", deserialize_with = "hex_zxid")]
    pub(crate) zxid: Option<Zxid>,
    /// Id of the operation that wrote the value.
    #[serde(rename = "val")]
    pub(crate) writer: Option<u64>,
    #[serde(rename = "ver")]
    pub(crate) version: Option<i64>,
    #[serde(rename = "cz", deserialize_with = "hex_zxid")]
    pub(crate) czxid: Option<Zxid>,
    #[serde(rename = "mz", deserialize_with = "hex_zxid")]
    pub(crate) mzxid: Option<Zxid>,
    #[serde(deserialize_with = "hex_session")]
    pub(crate) owner: Option<SessionId>,
    #[serde(rename = "ev")]
    pub(crate) event_type: String,
    /// Description of a transaction.
    pub(crate) txn: Option<String>,
    pub(crate) digest: Option<String>,
    /// The server from which `node` differs.
    pub(crate) than: String,
    /// Description of that difference.
    pub(crate) differs: String,
}

impl HistoryEntry {
    /// Converts a line of a witness. Any other object gives an entry of the kind `Other`.
    pub(crate) fn of(value: &Value) -> Self {
        Self::deserialize(value).unwrap_or_default()
    }

    /// Returns the session and xid of an operation or transaction.
    pub(crate) fn request(&self) -> Option<(SessionId, Xid)> {
        self.session.zip(self.xid.map(Xid))
    }

    pub(crate) fn is_write(&self) -> bool {
        self.kind == EntryKind::Op
            && ["set", "create", "delete", "multi", "close", "setacl"].contains(&self.op.as_str())
    }
}

/// Formats a field, or a question mark if the entry lacks it.
pub(crate) fn or_unknown(field: Option<impl ToString>) -> String {
    field.map_or_else(|| "?".to_owned(), |value| value.to_string())
}

fn hex_zxid<'de, D: Deserializer<'de>>(from: D) -> Result<Option<Zxid>, D::Error> {
    Ok(Option::<HexZxid>::deserialize(from)?.map(|zxid| Zxid(zxid.0)))
}

fn hex_session<'de, D: Deserializer<'de>>(from: D) -> Result<Option<SessionId>, D::Error> {
    let text = Option::<String>::deserialize(from)?;
    let bits = text.and_then(|text| u64::from_str_radix(text.strip_prefix("0x")?, 16).ok());
    Ok(bits.map(|bits| SessionId(bits.cast_signed())))
}
