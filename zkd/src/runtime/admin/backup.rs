//! The admin commands `snapshot` and `restore`, which download and upload the database over HTTP.
//!
//! A download is the complete database as of one zxid. A snapshot taken during writes is fuzzy, so
//! the transaction log is first replayed onto it.

use std::fs::File;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use http_body_util::BodyExt;
use hyper::header::HeaderValue;
use hyper::{Response, StatusCode};
use tokio::io::AsyncWriteExt;

use super::body::Body;
use super::commands::{AdminServer, told};
use super::http::{self, Asked};
use crate::event::ServerState;
use crate::ids::{Epoch, Zxid};
use crate::peer::RestoreState;
use crate::runtime::client_port::memory;
use crate::runtime::memory_budget::MemoryBudget;
use crate::runtime::storage_thread::Taken;
use crate::runtime::trim;
use crate::status::ZabPhase;
use crate::status::admin::{self, Command};
use crate::storage::{self, Dir, Disk, ReadOnlyDisk, RealDisk, StorageError};
use crate::tree::DataTree;

/// How often a restore checks whether a quorum has the data.
const RESTORE_POLL_INTERVAL: Duration = Duration::from_millis(10);
/// The ensemble continues above the snapshot's epoch, and epochs have 31 bits.
const SOURCE_EPOCH_MAX: Epoch = Epoch(1 << 30);

/// Snapshot file that is ready for download, with its temporary directory if it has one.
struct Copy {
    file: File,
    size: u64,
    last_zxid: Zxid,
    made: Option<Scratch>,
}

/// Temporary directory that is removed on drop.
struct Scratch(PathBuf);

impl Drop for Scratch {
    fn drop(&mut self) {
        if let Err(error) = std::fs::remove_dir_all(&self.0) {
            tracing::warn!(%error, "failed to remove the temporary directory {}; it can be deleted by hand", self.0.display());
        }
    }
}

/// Takes a snapshot and streams it to the client. With `streaming=false`, the snapshot only stays
/// on the server's disk.
pub(super) async fn snapshot(server: &AdminServer, asked: &Asked) -> Response<Body> {
    let name = Command::Snapshot.names()[0];
    let failed = |status, error: &str| told(status, &admin::plain(name, Some(error)));
    let metrics = &server.status.metrics;
    if !server.status.config.admin.snapshot_enabled {
        return failed(
            StatusCode::SERVICE_UNAVAILABLE,
            "admin.snapshot.enabled is false",
        );
    }
    if !server.snapshot_rate.allows() {
        metrics.snapshot_rate_limited_count.increment();
        let error = "rate limit exceeded: the previous snapshot is too recent \
             (admin.rateLimiterIntervalInMS)";
        return failed(StatusCode::TOO_MANY_REQUESTS, error);
    }
    let streams = asked
        .parameter("streaming")
        .is_none_or(|value| value.eq_ignore_ascii_case("true"));
    let taken = match server.snapshots.take().await {
        Ok(taken) => taken,
        Err(error) => return failed(StatusCode::INTERNAL_SERVER_ERROR, &error),
    };
    let scratch = server.status.config.data_dir.join("snapshot.admin");
    let budget = MemoryBudget::of(&server.status.config.load);
    let work = move |disk: &RealDisk| copy(disk, &taken, scratch, streams, budget);
    let copy = match server.snapshots.beside(work).await {
        Some(Ok(copy)) => copy,
        Some(Err(error)) => {
            metrics.snapshot_error_count.increment();
            return failed(StatusCode::INTERNAL_SERVER_ERROR, &error.to_string());
        }
        None => {
            let error = "failed to prepare the snapshot: no worker thread is available";
            return failed(StatusCode::INTERNAL_SERVER_ERROR, error);
        }
    };
    let (last_zxid, size) = (copy.last_zxid, copy.size);
    let mut response = if streams {
        let body = Body::file(copy.file, size, copy.made);
        http::typed(StatusCode::OK, "application/octet-stream", body)
    } else {
        told(StatusCode::OK, &admin::plain(name, None))
    };
    let headers = response.headers_mut();
    for (key, value) in [
        ("last_zxid", format!("0x{:x}", last_zxid.0)),
        ("snapshot_size", size.to_string()),
    ] {
        let value = HeaderValue::from_str(&value).expect("digits are a valid header value");
        headers.insert(key, value);
    }
    response
}

/// Replaces the database with the uploaded snapshot. In an ensemble this runs on the leader, and
/// the other servers then synchronize with it.
pub(super) async fn restore(server: &AdminServer, asked: Asked) -> Response<Body> {
    let name = Command::Restore.names()[0];
    let failed = |status, error: &str| told(status, &admin::plain(name, Some(error)));
    let metrics = &server.status.metrics;
    if !server.status.config.admin.restore_enabled {
        let error = "admin.restore.enabled is false";
        return failed(StatusCode::SERVICE_UNAVAILABLE, error);
    }
    let peer = server.status.core.status(false).await;
    let state = peer.as_ref().map(|peer| peer.state);
    if !matches!(state, Some(ServerState::Leading | ServerState::Standalone)) {
        let leader = peer.and_then(|peer| peer.leader_id);
        let leader = leader.map_or("the leader".to_owned(), |id| format!("server {id}"));
        let error =
            format!("only {leader} can restore: it is the leader, and the other servers copy its \
                 database");
        return failed(StatusCode::CONFLICT, &error);
    }
    if !server.restore_rate.allows() {
        metrics.restore_rate_limited_count.increment();
        let error = "rate limit exceeded: the previous restore is too recent \
             (admin.rateLimiterIntervalInMS)";
        return failed(StatusCode::TOO_MANY_REQUESTS, error);
    }
    let begin = Instant::now();
    match replace(server, asked).await {
        Ok(zxid) => {
            let took = begin.elapsed();
            let took_us = u64::try_from(took.as_micros()).unwrap_or(u64::MAX);
            metrics.restore_time.record_us(took_us);
            tracing::warn!(%zxid, took_ms = took.as_millis(), "Restored to a new database from a snapshot (admin command restore)");
            let mut answer = admin::plain(name, None);
            answer["last_zxid"] = zxid.0.into();
            told(StatusCode::OK, &answer)
        }
        Err((status, error)) => {
            metrics.restore_error_count.increment();
            tracing::warn!(error, "failed to restore the database");
            failed(status, &error)
        }
    }
}

async fn replace(server: &AdminServer, asked: Asked) -> Result<Zxid, (StatusCode, String)> {
    let internal = |error: String| (StatusCode::INTERNAL_SERVER_ERROR, error);
    let scratch = server.status.config.data_dir.join("restore.admin");
    // A crash may have left the directory behind.
    let _ = std::fs::remove_dir_all(&scratch);
    std::fs::create_dir(&scratch)
        .map_err(|error| internal(format!("{}: {error}", scratch.display())))?;
    let folder = Scratch(scratch);
    let name = receive(asked, &folder.0).await?;
    let budget = MemoryBudget::of(&server.status.config.load);
    let read = tokio::task::spawn_blocking(move || {
        let disk = ReadOnlyDisk::new(&folder.0, &folder.0);
        trim::trim();
        let mut read = storage::read_snapshot_while(&disk, name, || budget.has_room_for_loading())?;
        match &mut read {
            Some(read) => read.tree.set_last_processed_zxid(read.newest_zxid()),
            None => trim::trim(),
        }
        Ok::<_, StorageError>(read)
    });
    let read = read.await.map_err(|error| internal(error.to_string()))?;
    let Some(read) = read.map_err(|error| internal(error.to_string()))? else {
        let error = "the snapshot does not fit in memory beside the current data tree \
                     (memorySoftLimitBytes); restore into an empty ensemble, or stop the servers \
                     and run `zkd restore`";
        return Err((StatusCode::PAYLOAD_TOO_LARGE, error.to_owned()));
    };
    if let Some((offset, what)) = read.damage {
        let error = format!("the snapshot is corrupt at offset {offset}: {what}");
        return Err(internal(error));
    }
    commit(server, read.tree).await
}

/// Replaces the database with `tree`, and waits until a quorum has it on disk.
async fn commit(server: &AdminServer, tree: DataTree) -> Result<Zxid, (StatusCode, String)> {
    let source_zxid = tree.last_processed_zxid();
    if source_zxid.epoch() > SOURCE_EPOCH_MAX {
        let error = format!("the snapshot's zxid {source_zxid} leaves no epoch for later transactions");
        return Err((StatusCode::BAD_REQUEST, error));
    }
    // The upload may have outlasted the leadership. The epoch is read first, so that it cannot be
    // later than the one whose leadership the status confirms.
    let status = &server.status;
    let epoch = status.server.tree().read().last_processed_zxid().epoch();
    let peer = status.core.status(false).await;
    let epoch = match peer.map(|peer| (peer.state, peer.phase)) {
        Some((ServerState::Standalone, _)) => None,
        Some((ServerState::Leading, ZabPhase::Broadcast)) => Some(epoch),
        _ => {
            let error = "this server is not the serving leader; send the snapshot to the leader";
            return Err((StatusCode::CONFLICT, error.to_owned()));
        }
    };
    let restored = server.snapshots.restore(tree, epoch).await;
    let zxid = restored.map_err(|error| (StatusCode::INTERNAL_SERVER_ERROR, error))?;
    // Each of the leader's three stages may take initLimit.
    let deadline = Instant::now() + Duration::from_millis(3 * status.config.init_limit_ms());
    let reason = loop {
        match status
            .core
            .status(false)
            .await
            .and_then(|peer| peer.restore)
        {
            Some(RestoreState::Committed) => return Ok(zxid),
            Some(RestoreState::Superseded) => break "another server became leader first",
            None => break "this server is stopping",
            Some(RestoreState::Pending) if epoch.is_some() && Instant::now() >= deadline => {
                break "no quorum has taken over the data in time";
            }
            Some(RestoreState::Pending) => tokio::time::sleep(RESTORE_POLL_INTERVAL).await,
        }
    };
    let error = format!(
        "the restore was not confirmed: {reason}. It may still take effect; check the data once the \
         ensemble serves, and repeat it if necessary"
    );
    Err((StatusCode::SERVICE_UNAVAILABLE, error))
}

/// Writes the request body to a file in `dir`, and returns the file name, whose extension indicates
/// the compression.
async fn receive(asked: Asked, folder: &Path) -> Result<&'static str, (StatusCode, String)> {
    let refused = |error: String| (StatusCode::BAD_REQUEST, error);
    let internal = |error: std::io::Error| (StatusCode::INTERNAL_SERVER_ERROR, error.to_string());
    let patience = asked.patience;
    let mut body = asked.request.into_body();
    let (mut written, bytes_max) = (0, memory::of_process());
    let mut file = None;
    loop {
        let frame = tokio::time::timeout(patience, body.frame()).await;
        let frame = frame.map_err(|_| refused("timed out receiving the snapshot".to_owned()))?;
        let Some(frame) = frame else { break };
        let frame = frame.map_err(|error| refused(format!("the snapshot upload is incomplete: {error}")))?;
        let Ok(bytes) = frame.into_data() else {
            continue;
        };
        written += bytes.len() as u64;
        if written > bytes_max {
            let error =
                format!("a snapshot of more than {bytes_max} bytes does not fit into memory");
            return Err((StatusCode::PAYLOAD_TOO_LARGE, error));
        }
        if file.is_none() && !bytes.is_empty() {
            let name = name_of(&bytes).ok_or_else(|| {
                let error =
                    "the request body is not a ZooKeeper snapshot";
                (StatusCode::INTERNAL_SERVER_ERROR, error.to_owned())
            })?;
            let made = tokio::fs::File::create(folder.join(name)).await;
            file = Some((made.map_err(internal)?, name));
        }
        if let Some((file, _)) = &mut file {
            file.write_all(&bytes).await.map_err(internal)?;
        }
    }
    let Some((mut file, name)) = file else {
        return Err(refused(
            "expected a snapshot as the body of the request".to_owned(),
        ));
    };
    file.flush().await.map_err(internal)?;
    Ok(name)
}

/// Returns a file name with Apache's extension for the compression that the first byte indicates,
/// or `None` if no snapshot starts with that byte.
fn name_of(bytes: &[u8]) -> Option<&'static str> {
    match bytes.first()? {
        b'Z' => Some("snapshot.0"),
        0x1f => Some("snapshot.0.gz"),
        0x82 => Some("snapshot.0.snappy"),
        _ => None,
    }
}

/// Opens the snapshot for download. A fuzzy snapshot that will be streamed is first made consistent
/// in `scratch`.
fn copy(
    disk: &RealDisk,
    taken: &Taken,
    scratch: PathBuf,
    streams: bool,
    budget: MemoryBudget,
) -> Result<Copy, StorageError> {
    let is_whole = taken.begun == taken.last;
    if is_whole || !streams {
        return open(disk, &taken.name, taken.last, None);
    }
    // A crash may have left the directory behind.
    let _ = std::fs::remove_dir_all(&scratch);
    if !budget.fits_second_tree() {
        return Err(StorageError::Layout {
            path: disk.path(Dir::Snap, &taken.name),
            what:
                "clients wrote while this snapshot was taken, and there is not enough memory for \
                   the second data tree that makes it consistent; retry while no client writes, \
                   or run `zkd backup`"
                    .to_owned(),
        });
    }
    let bytes_max = 2 * budget.log_read_max();
    let tree = storage::tree_at(disk, &taken.name, taken.begun, taken.last, bytes_max)?;
    let tree = tree.ok_or_else(|| StorageError::Layout {
        path: disk.path(Dir::Snap, &taken.name),
        what: "the transaction log lacks some of the writes made during the snapshot; retry".to_owned(),
    })?;
    let made = Scratch(scratch.clone());
    let other = RealDisk::open(&scratch, &scratch, true)?;
    let name = storage::write_database(&other, &tree)?;
    open(&other, &name, tree.last_processed_zxid(), Some(made))
}

fn open(
    disk: &RealDisk,
    name: &str,
    last_zxid: Zxid,
    made: Option<Scratch>,
) -> Result<Copy, StorageError> {
    let path = disk.path(Dir::Snap, name);
    let failed = |source| StorageError::Io {
        action: "read",
        path: path.clone(),
        source,
    };
    let file = File::open(&path).map_err(failed)?;
    let size = file.metadata().map_err(failed)?.len();
    Ok(Copy {
        file,
        size,
        last_zxid,
        made,
    })
}
