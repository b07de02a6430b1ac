//! Deletes a znode and all its descendants.

use zkd_proto::error::ErrorCode;
use zkd_proto::jute::Record;
use zkd_proto::record::opcode::OpCode;
use zkd_proto::record::proto::PathVersionRequest;
use zklab_net::probe::session::{Session, SessionError};

/// Number of deletes in flight. As one `multi`, they could exceed a small `jute.maxbuffer`.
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
        delete_each(session, batch).await?;
    }
    Ok(paths.len())
}

/// Deletes znodes in order, without waiting in between, and ignores missing ones.
async fn delete_each(session: &mut Session, paths: &[String]) -> Result<(), SessionError> {
    let mut xids = Vec::new();
    for path in paths {
        let request = PathVersionRequest {
            path: path.clone(),
            version: -1,
        };
        xids.push(session.send(OpCode::Delete, |out| request.encode(out)));
    }

    for xid in xids {
        if let Err(error) = session.receive(xid).await?.into_success()
            && !error.has_code(ErrorCode::NoNode)
        {
            return Err(error);
        }
    }
    Ok(())
}
