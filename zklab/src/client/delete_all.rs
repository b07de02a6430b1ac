//! Deletes a znode and all its descendants.

use zkd_proto::error::ErrorCode;
use zkd_proto::jute::Record;
use zkd_proto::record::opcode::OpCode;
use zkd_proto::record::proto::{MultiHeader, PathVersionRequest};
use zklab_net::probe::session::{Session, SessionError};

/// Number of deletes per `multi`, chosen to stay below the servers' request size limit.
const BATCH_SIZE: usize = 500;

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
    for batch in paths.chunks(BATCH_SIZE) {
        if !delete_at_once(session, batch).await? {
            delete_each(session, batch).await?;
        }
    }
    Ok(paths.len())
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
