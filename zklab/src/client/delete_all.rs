//! Deletes a znode and all its descendants.

use zkd_proto::error::ErrorCode;
use zkd_proto::jute::Record;
use zkd_proto::record::opcode::OpCode;
use zkd_proto::record::proto::{MultiHeader, PathVersionRequest};
use zklab_net::probe::session::{Session, SessionError};

/// Size of the deletes in one `multi`. It is far below any usual `jute.maxbuffer`, because a server
/// closes the connection of a larger request.
const BATCH_BYTES: usize = 4096;
/// Size of a delete in a `multi`, without its path.
const DELETE_BYTES: usize = 17;

/// Deletes `path` recursively and returns the number of znodes.
pub(super) async fn delete_tree(session: &mut Session, path: &str) -> Result<usize, SessionError> {
    // Breadth-first order: parents precede their children.
    let mut paths = vec![path.to_owned()];
    let mut visited = 0;
    while let Some(path) = paths.get(visited).cloned() {
        visited += 1;
        match session.children(&path).await {
            Ok((_, names)) => paths.extend(names.iter().map(|name| format!("{path}/{name}"))),
            // A descendant may be an ephemeral znode whose session has ended. Only the root must
            // exist.
            Err(error) if visited > 1 && error.has_code(ErrorCode::NoNode) => {}
            Err(error) => return Err(error),
        }
    }

    paths.reverse();
    for batch in batches(&paths) {
        if !delete_at_once(session, batch).await? {
            delete_each(session, batch).await?;
        }
    }
    Ok(paths.len())
}

/// Splits the paths into batches of at most [`BATCH_BYTES`]. A longer path is a batch by itself.
fn batches(paths: &[String]) -> Vec<&[String]> {
    let mut batches = Vec::new();
    let mut start = 0;
    let mut bytes = 0;
    for (index, path) in paths.iter().enumerate() {
        let size = DELETE_BYTES + path.len();
        if index > start && bytes + size > BATCH_BYTES {
            batches.push(&paths[start..index]);
            start = index;
            bytes = 0;
        }
        bytes += size;
    }

    batches.push(&paths[start..]);
    batches
}

/// Deletes all of the znodes or none, and returns true if it has deleted them.
async fn delete_at_once(session: &mut Session, paths: &[String]) -> Result<bool, SessionError> {
    let xid = session.send(OpCode::Multi, |out| {
        for path in paths {
            let header = MultiHeader {
                kind: OpCode::Delete.code(),
                done: false,
                err: -1,
            };
            let request = PathVersionRequest {
                path: path.clone(),
                version: -1,
            };
            header.encode(out);
            request.encode(out);
        }
        MultiHeader::END.encode(out);
    });

    let Ok(response) = session.receive(xid).await?.into_success() else {
        return Ok(false);
    };
    // Each result of a failed `multi` is an error, including the first.
    Ok(response.decode::<MultiHeader>()?.kind == OpCode::Delete.code())
}

/// Deletes znodes one by one, up to the first that a server refuses. Ignores missing ones, which
/// make a whole `multi` fail.
async fn delete_each(session: &mut Session, paths: &[String]) -> Result<(), SessionError> {
    for path in paths {
        if let Err(error) = session.delete(path, -1).await
            && !error.has_code(ErrorCode::NoNode)
        {
            return Err(error);
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn batch_ends_before_it_would_exceed_its_size() {
        let half = BATCH_BYTES / 2 - DELETE_BYTES;
        for (lengths, expected) in [
            (vec![half, half, 1], vec![2, 1]),
            (vec![half, half + 1, 1], vec![1, 2]),
            (vec![BATCH_BYTES, 1, BATCH_BYTES], vec![1, 1, 1]),
        ] {
            let paths = Vec::from_iter(lengths.iter().map(|length| "a".repeat(*length)));
            let counts = Vec::from_iter(batches(&paths).iter().map(|batch| batch.len()));
            assert_eq!(counts, expected, "{lengths:?}");
        }
    }
}
