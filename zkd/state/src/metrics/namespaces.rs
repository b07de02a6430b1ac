//! Apache's metrics by namespace, which is the first component of a path.
//!
//! Invariant: the number of labels is bounded. The first namespaces that are used get their own
//! label, and all later ones share [`OTHER`]. Apache has no such limit.

use std::collections::BTreeMap;

use parking_lot::Mutex;
use zkd_config::AdminConfig;
use zkd_proto::jute::{DecodeError, Reader, Record};
use zkd_proto::record::opcode::OpCode;
use zkd_proto::record::proto::MultiHeader;
use zkd_proto::record::txn::TxnRef;

use super::SummaryValue;
use super::activity::operations;

/// Label of the namespaces beyond the limit.
const OTHER: &str = "__other__";
/// Replacement for the name of a namespace that is itself called [`OTHER`]. No name has a slash.
const NAMED_OTHER: &str = "/__other__";
/// A namespace with a longer name in bytes gets no label of its own.
const NAME_BYTES_MAX: usize = 128;
/// Size in bytes of a `Stat`, which Apache adds to the size of every read.
const STAT_BYTES: usize = 68;
/// Offset of the error code in a response, after the length, the xid and the zxid.
const ERROR_OFFSET: usize = 16;

/// Number and sizes of the reads or writes of one namespace.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct SizeSummary {
    pub count: f64,
    pub(crate) total_bytes: f64,
    pub(crate) min_bytes: u64,
    pub(crate) max_bytes: u64,
}

impl SizeSummary {
    /// Returns the summary with the count and the sum rounded to whole numbers.
    pub fn value(&self) -> SummaryValue {
        SummaryValue {
            avg: self.total_bytes / self.count.max(1.0),
            min: self.min_bytes,
            max: self.max_bytes,
            cnt: self.count.round() as u64,
            sum: self.total_bytes.round() as u64,
        }
    }

    fn record(&mut self, bytes: usize, weight: f64) {
        self.merge(&Self {
            count: weight,
            total_bytes: weight * bytes as f64,
            min_bytes: bytes as u64,
            max_bytes: bytes as u64,
        });
    }

    fn merge(&mut self, other: &Self) {
        if self.count == 0.0 {
            *self = *other;
        } else if other.count > 0.0 {
            self.count += other.count;
            self.total_bytes += other.total_bytes;
            self.min_bytes = self.min_bytes.min(other.min_bytes);
            self.max_bytes = self.max_bytes.max(other.max_bytes);
        }
    }
}

/// Metrics of one namespace.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct NamespaceUsage {
    /// Successful reads, estimated from the sample of requests.
    pub reads: SizeSummary,
    /// Applied writes.
    pub writes: SizeSummary,
    /// Requests of this server's clients that failed with `QuotaExceeded`.
    pub quota_errors: u64,
}

#[derive(Debug)]
struct NamespaceTable {
    labels_max: usize,
    by_name: BTreeMap<Box<[u8]>, NamespaceUsage>,
    other: NamespaceUsage,
}

/// Metrics of all namespaces; a leaf of the lock order.
#[derive(Debug, Default)]
pub struct Namespaces(Mutex<NamespaceTable>);

impl Default for NamespaceTable {
    fn default() -> Self {
        Self {
            labels_max: AdminConfig::default().namespace_labels_max,
            by_name: BTreeMap::new(),
            other: NamespaceUsage::default(),
        }
    }
}

impl Namespaces {
    /// Sets how many namespaces get their own label.
    pub fn set_labels_max(&self, labels_max: usize) {
        self.0.lock().labels_max = labels_max;
    }

    /// Counts a read `weight` times if it has succeeded. `response` is its frame without the shared
    /// values, and `shared` has the position in `response` and the size of each of those.
    pub(crate) fn record_read(
        &self,
        op: OpCode,
        body: &[u8],
        response: &[u8],
        shared: impl Iterator<Item = (usize, usize)>,
        weight: f64,
    ) {
        let mut shared = shared.peekable();
        let mut from = Reader::new(response.get(ERROR_OFFSET..).unwrap_or_default());
        if from.int("err") != Ok(0) {
            return;
        }

        for (code, path) in operations(op, body) {
            let has_result = op != OpCode::MultiRead || skip_multi_header(&mut from) == Ok(true);
            // A shared value follows its length prefix.
            let value_at = response.len() - from.rest().len() + size_of::<i32>();
            let shared_len = shared
                .next_if(|(at, _)| *at == value_at)
                .map(|(_, len)| len);

            if has_result && let Ok(Some(bytes)) = skip_read_result(code, &mut from, shared_len) {
                let bytes = path.len() + bytes + STAT_BYTES;
                self.update(path, |usage| usage.reads.record(bytes, weight));
            }
        }
    }

    /// Counts the changes of a transaction that was applied without an error.
    pub(crate) fn record_txn(&self, txn: &TxnRef<'_>) {
        match txn {
            TxnRef::Create(create) => self.record_write(&create.path, create.data),
            TxnRef::SetData { path, data, .. } => self.record_write(path, *data),
            TxnRef::Delete { path } => self.record_write(path, None),
            TxnRef::CloseSession { paths } => {
                for path in paths.as_deref().unwrap_or_default() {
                    self.record_write(path, None);
                }
            }
            TxnRef::Multi(ops) => {
                for op in ops {
                    let body = op.data.unwrap_or_default();
                    let _ = self.record_multi_op(op.kind, &mut Reader::new(body));
                }
            }
            _ => {}
        }
    }

    /// Counts a write to `path` that failed with `QuotaExceeded`.
    pub(crate) fn record_quota_error(&self, path: &[u8]) {
        self.update(path, |usage| usage.quota_errors += 1);
    }

    /// Returns the metrics by label, where `label` turns a namespace into its label. Namespaces
    /// with the same label are summed. [`OTHER`] is always present.
    pub fn by_label(&self, label: fn(&str) -> String) -> BTreeMap<String, NamespaceUsage> {
        let table = self.0.lock();
        let mut all = BTreeMap::from([(OTHER.to_owned(), table.other)]);
        for (name, usage) in &table.by_name {
            let name = String::from_utf8_lossy(name);
            let name = if name == OTHER { NAMED_OTHER } else { &name };

            let sum = all.entry(label(name)).or_default();
            sum.reads.merge(&usage.reads);
            sum.writes.merge(&usage.writes);
            sum.quota_errors += usage.quota_errors;
        }
        all
    }

    /// Clears the metrics and frees all labels.
    pub(super) fn reset(&self) {
        let mut table = self.0.lock();
        table.by_name.clear();
        table.other = NamespaceUsage::default();
    }

    fn record_multi_op(&self, kind: i32, from: &mut Reader<'_>) -> Result<(), DecodeError> {
        let has_data = match OpCode::from_code(kind) {
            Some(OpCode::Delete) => false,
            Some(OpCode::SetData | OpCode::Create | OpCode::Create2) => true,
            Some(OpCode::CreateTtl | OpCode::CreateContainer) => true,
            _ => return Ok(()),
        };
        let path = from.str("path")?;
        let data = has_data.then(|| take_buffer(from)).transpose()?;
        self.record_write(&path, data);
        Ok(())
    }

    fn record_write(&self, path: &str, data: Option<&[u8]>) {
        let bytes = path.len() + data.map_or(0, <[u8]>::len);
        self.update(path.as_bytes(), |usage| usage.writes.record(bytes, 1.0));
    }

    /// Applies `change` to the namespace of `path`. The root is in no namespace.
    fn update(&self, path: &[u8], change: impl FnOnce(&mut NamespaceUsage)) {
        let name = zkd_proto::path::components(path).nth(1).unwrap_or_default();
        if name.is_empty() {
            return;
        }
        let mut table = self.0.lock();
        if let Some(usage) = table.by_name.get_mut(name) {
            change(usage);
        } else if table.by_name.len() < table.labels_max && name.len() <= NAME_BYTES_MAX {
            change(table.by_name.entry(name.into()).or_default());
        } else {
            change(&mut table.other);
        }
    }
}

/// Reads a buffer or a string without copying it. Null is returned as empty.
fn take_buffer<'a>(from: &mut Reader<'a>) -> Result<&'a [u8], DecodeError> {
    let length = usize::try_from(from.int("length")?).unwrap_or(0);
    from.take(length, "buffer")
}

/// Skips the result of a read, and returns the size of its data or of its children's names. Returns
/// `None` for the operations that Apache does not count. `shared_len` is the encoded size of the
/// value if that is shared, so that only its length prefix is in `from`.
fn skip_read_result(
    code: i32,
    from: &mut Reader<'_>,
    shared_len: Option<usize>,
) -> Result<Option<usize>, DecodeError> {
    let op = OpCode::from_code(code);
    let bytes = match (op, shared_len) {
        (Some(OpCode::Exists), _) => 0,
        (Some(OpCode::GetData), Some(len)) => from.int("length").map(|_| len)?,
        (Some(OpCode::GetData), None) => take_buffer(from)?.len(),
        (Some(OpCode::GetChildren | OpCode::GetChildren2), Some(len)) => {
            let count = usize::try_from(from.int("children")?).unwrap_or(0);
            len.saturating_sub(count * size_of::<i32>())
        }
        (Some(OpCode::GetChildren | OpCode::GetChildren2), None) => {
            let names = (0..from.int("children")?).map(|_| take_buffer(from).map(<[u8]>::len));
            names.sum::<Result<usize, DecodeError>>()?
        }
        _ => return Ok(None),
    };

    if op != Some(OpCode::GetChildren) {
        from.take(STAT_BYTES, "stat")?;
    }
    Ok(Some(bytes))
}

/// Skips the header of one result of a multiRead, and returns true if the operation has succeeded.
fn skip_multi_header(from: &mut Reader<'_>) -> Result<bool, DecodeError> {
    let header = MultiHeader::decode(from)?;
    // Apache's form repeats the error code after the header. ClickHouse Keeper's does not.
    if header.kind == OpCode::Error.code() {
        from.int("err")?;
    }
    Ok(header.err == 0)
}
