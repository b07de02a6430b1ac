//! The admin commands `snapshot` and `restore`, which download and upload the database over HTTP.
//!
//! A download is the complete database as of one zxid, even if clients write meanwhile.

use std::fs::File;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use http_body_util::BodyExt;
use hyper::header::HeaderValue;
use hyper::{Response, StatusCode};
use tokio::io::AsyncWriteExt;
use zkd_proto::event::ServerState;
use zkd_proto::ids::{Epoch, Zxid};
use zkd_proto::log;
use zkd_replication::peer::RestoreState;
use zkd_replication::storage::{self, Dir, Disk, ReadOnlyDisk, RealDisk, StorageError};
use zkd_state::tree::DataTree;

use super::body::Body;
use super::commands::{AdminServer, json_response};
use super::http::{self, HttpRequest};
use crate::os::memory_budget::MemoryBudget;
use crate::os::{malloc_trim, memory_limit};
use crate::status::ZabPhase;
use crate::status::admin::{self, Command};

/// How often a restore checks whether a quorum has the data.
const RESTORE_POLL_INTERVAL: Duration = Duration::from_millis(10);
/// The ensemble continues above the snapshot's epoch, and epochs have 31 bits.
const RESTORED_SNAPSHOT_EPOCH_MAX: Epoch = Epoch(1 << 30);

/// Snapshot file that is open for download. It may already have been unlinked.
struct SnapshotDownload {
    file: File,
    size: u64,
    last_zxid: Zxid,
}

/// Temporary directory that is removed on drop.
struct ScratchDir(PathBuf);

impl Drop for ScratchDir {
    fn drop(&mut self) {
        if let Err(error) = std::fs::remove_dir_all(&self.0) {
            log::warn!(%error, "failed to remove the temporary directory {}; it can be deleted by hand", self.0.display());
        }
    }
}

/// Takes a snapshot and streams it to the client. With `streaming=false`, the snapshot only stays
/// on the server's disk.
pub(super) async fn handle_snapshot_command(
    server: &AdminServer,
    request: &HttpRequest,
) -> Response<Body> {
    let name = Command::Snapshot.names()[0];
    let failed =
        |status, error: &str| json_response(status, &admin::bare_response(name, Some(error)));
    let metrics = &server.status.metrics;

    if !server.status.startup_config.admin.snapshot_enabled {
        return failed(
            StatusCode::SERVICE_UNAVAILABLE,
            "admin.snapshot.enabled is false",
        );
    }
    if !server.snapshot_rate.try_acquire() {
        metrics.snapshot_rate_limited_count.increment();
        let error = "rate limit exceeded: the previous snapshot is too recent \
             (admin.rateLimiterIntervalInMS)";
        return failed(StatusCode::TOO_MANY_REQUESTS, error);
    }

    let is_streaming = request
        .parameter("streaming")
        .is_none_or(|value| value.eq_ignore_ascii_case("true"));
    let copy = match take_snapshot(server).await {
        Ok(copy) => copy,
        Err(error) => {
            server.snapshot_rate.release();
            return failed(StatusCode::INTERNAL_SERVER_ERROR, &error);
        }
    };

    let last_zxid = copy.last_zxid;
    let size = copy.size;
    let mut response = if is_streaming {
        let body = Body::stream_file(copy.file, size);
        http::response(StatusCode::OK, "application/octet-stream", body)
    } else {
        json_response(StatusCode::OK, &admin::bare_response(name, None))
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

/// Takes a snapshot and opens it. Requests take turns, because a second snapshot
/// with the same zxid replaces the file of the first.
async fn take_snapshot(server: &AdminServer) -> Result<SnapshotDownload, String> {
    let turn = Arc::clone(&server.snapshot_turn).lock_owned().await;
    let (snapshots, metrics) = (server.snapshots.clone(), Arc::clone(&server.status.metrics));
    // The task keeps the turn until its work has ended, even if the client disconnects.
    let task = tokio::spawn(async move {
        let _turn = turn;
        let (written, _pause) = snapshots.take().await.map_err(|error| error.to_string())?;
        let work = move |disk: &RealDisk| open_download(disk, &written.name, written.end_zxid);
        let copy = snapshots.run_in_background(work).await;
        copy.ok_or("failed to prepare the snapshot: no worker thread is available")?
            .inspect_err(|error| {
                log::warn!("failed to prepare a snapshot for download: {error}");
                metrics.snapshot_error_count.increment();
            })
            .map_err(|error| error.to_string())
    });
    task.await.map_err(|error| error.to_string())?
}

/// Replaces the database with the uploaded snapshot. In an ensemble this runs on the leader, and
/// the other servers then synchronize with it.
pub(super) async fn handle_restore_command(
    server: &AdminServer,
    request: HttpRequest,
) -> Response<Body> {
    let name = Command::Restore.names()[0];
    let failed =
        |status, error: &str| json_response(status, &admin::bare_response(name, Some(error)));
    let metrics = &server.status.metrics;

    if !server.status.startup_config.admin.restore_enabled {
        let error = "admin.restore.enabled is false";
        return failed(StatusCode::SERVICE_UNAVAILABLE, error);
    }

    let peer = server.status.driver.request_status(false).await;
    let state = peer.as_ref().map(|peer| peer.state);
    if !matches!(state, Some(ServerState::Leading | ServerState::Standalone)) {
        let leader = peer.and_then(|peer| peer.leader_id);
        let leader = leader.map_or("the leader".to_owned(), |id| format!("server {id}"));
        let error = format!(
            "only {leader} can restore: it is the leader, and the other servers copy its \
                 database"
        );
        return failed(StatusCode::CONFLICT, &error);
    }

    if !server.restore_rate.try_acquire() {
        metrics.restore_rate_limited_count.increment();
        let error = "rate limit exceeded: the previous restore is too recent \
             (admin.rateLimiterIntervalInMS)";
        return failed(StatusCode::TOO_MANY_REQUESTS, error);
    }

    let started = Instant::now();
    match restore_upload(server, request).await {
        Ok(zxid) => {
            let took = started.elapsed();
            let took_us = u64::try_from(took.as_micros()).unwrap_or(u64::MAX);
            metrics.restore_time.record_us(took_us);
            log::warn!(%zxid, took_ms = took.as_millis(), "Restored to a new database from a snapshot (admin command restore)");
            let mut response = admin::bare_response(name, None);
            response["last_zxid"] = zxid.0.into();
            json_response(StatusCode::OK, &response)
        }
        Err((status, error)) => {
            metrics.restore_error_count.increment();
            log::warn!(error, "failed to restore the database");
            failed(status, &error)
        }
    }
}

async fn restore_upload(
    server: &AdminServer,
    request: HttpRequest,
) -> Result<Zxid, (StatusCode, String)> {
    let internal = |error: String| (StatusCode::INTERNAL_SERVER_ERROR, error);
    let scratch = server.status.startup_config.data_dir.join("restore.admin");
    // A crash may have left the directory behind.
    let _ = std::fs::remove_dir_all(&scratch);
    (std::fs::DirBuilder::new().mode(0o700).create(&scratch))
        .map_err(|error| internal(format!("{}: {error}", scratch.display())))?;
    let dir = ScratchDir(scratch);
    let name = save_upload(request, &dir.0).await?;

    let budget = MemoryBudget::from_config(&server.status.startup_config.load);
    let read = tokio::task::spawn_blocking(move || {
        let disk = ReadOnlyDisk::new(&dir.0, &dir.0);
        malloc_trim::trim();
        let mut read =
            storage::read_snapshot_if_it_fits(&disk, name, || budget.has_room_to_load_tree())?;
        match &mut read {
            Some(read) => read.tree.set_last_processed_zxid(read.newest_zxid()),
            None => malloc_trim::trim(),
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
    install_tree_and_await_quorum(server, read.tree).await
}

/// Replaces the database with `tree`, and waits until a quorum has it on disk.
async fn install_tree_and_await_quorum(
    server: &AdminServer,
    tree: DataTree,
) -> Result<Zxid, (StatusCode, String)> {
    let source_zxid = tree.last_processed_zxid();
    if source_zxid.epoch() > RESTORED_SNAPSHOT_EPOCH_MAX {
        let error =
            format!("the snapshot's zxid {source_zxid} leaves no epoch for later transactions");
        return Err((StatusCode::BAD_REQUEST, error));
    }

    // The upload may have outlasted the leadership. The epoch is read first, so that it cannot be
    // later than the one whose leadership the status confirms.
    let status = &server.status;
    let epoch = status.server.tree().read().last_processed_zxid().epoch();
    let peer = status.driver.request_status(false).await;
    let epoch = match peer.map(|peer| (peer.state, peer.phase)) {
        Some((ServerState::Standalone, _)) => None,
        Some((ServerState::Leading, ZabPhase::Broadcast)) => Some(epoch),
        _ => {
            let error = "this server is not the serving leader; send the snapshot to the leader";
            return Err((StatusCode::CONFLICT, error.to_owned()));
        }
    };

    let restored = server.snapshots.restore(tree, epoch).await;
    let zxid = restored.map_err(|error| (StatusCode::INTERNAL_SERVER_ERROR, error.to_string()))?;

    // Each of the leader's three stages may take initLimit.
    let deadline =
        Instant::now() + Duration::from_millis(3 * status.startup_config.init_limit_ms());
    let reason = loop {
        let peer = status.driver.request_status(false).await;
        match peer.and_then(|peer| peer.restore) {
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
async fn save_upload(
    request: HttpRequest,
    dir: &Path,
) -> Result<&'static str, (StatusCode, String)> {
    let bad_request = |error: String| (StatusCode::BAD_REQUEST, error);
    let internal = |error: std::io::Error| (StatusCode::INTERNAL_SERVER_ERROR, error.to_string());
    let timeout = request.body_chunk_timeout;
    let mut body = request.inner.into_body();
    let mut written = 0;
    let bytes_max = memory_limit::process_limit();
    let mut file = None;

    loop {
        let frame = tokio::time::timeout(timeout, body.frame()).await;
        let frame =
            frame.map_err(|_| bad_request("timed out receiving the snapshot".to_owned()))?;
        let Some(frame) = frame else { break };
        let frame = frame
            .map_err(|error| bad_request(format!("the snapshot upload is incomplete: {error}")))?;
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
            let name = snapshot_file_name(&bytes).ok_or_else(|| {
                let error = "the request body is not a ZooKeeper snapshot";
                (StatusCode::INTERNAL_SERVER_ERROR, error.to_owned())
            })?;
            let created = tokio::fs::File::create(dir.join(name)).await;
            file = Some((created.map_err(internal)?, name));
        }
        if let Some((file, _)) = &mut file {
            file.write_all(&bytes).await.map_err(internal)?;
        }
    }

    let Some((mut file, name)) = file else {
        return Err(bad_request(
            "expected a snapshot as the body of the request".to_owned(),
        ));
    };
    file.flush().await.map_err(internal)?;
    Ok(name)
}

/// Returns a file name with Apache's extension for the compression that the first byte indicates,
/// or `None` if no snapshot starts with that byte.
fn snapshot_file_name(bytes: &[u8]) -> Option<&'static str> {
    match bytes.first()? {
        b'Z' => Some("snapshot.0"),
        0x1f => Some("snapshot.0.gz"),
        0x82 => Some("snapshot.0.snappy"),
        _ => None,
    }
}

fn open_download(
    disk: &RealDisk,
    name: &str,
    last_zxid: Zxid,
) -> Result<SnapshotDownload, StorageError> {
    let path = disk.path(Dir::Snap, name);
    let failed = |source| StorageError::Io {
        action: "read",
        path: path.clone(),
        source,
    };
    let file = File::open(&path).map_err(failed)?;
    let size = file.metadata().map_err(failed)?.len();
    Ok(SnapshotDownload {
        file,
        size,
        last_zxid,
    })
}
