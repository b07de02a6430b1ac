//! Deletes a znode and all its descendants.

use zookeeper_client::{Client, Error};

/// Number of deletes per `multi`, chosen to stay below the servers' request size limit.
const BATCH_SIZE: usize = 500;

/// Deletes `path` recursively and returns the number of znodes.
pub(super) async fn delete_tree(client: &Client, path: &str) -> Result<usize, Error> {
    // Breadth-first order: parents precede their children.
    let mut paths = vec![path.to_owned()];
    let mut visited = 0;
    while let Some(path) = paths.get(visited).cloned() {
        visited += 1;
        match client.list_children(&path).await {
            Ok(names) => paths.extend(names.iter().map(|name| format!("{path}/{name}"))),
            // A descendant may be an ephemeral znode whose session has ended. Only the root must
            // exist.
            Err(Error::NoNode) if visited > 1 => {}
            Err(error) => return Err(error),
        }
    }

    paths.reverse();
    for batch in paths.chunks(BATCH_SIZE) {
        let mut writer = client.new_multi_writer();
        for path in batch {
            writer.add_delete(path, None)?;
        }
        if writer.commit().await.is_err() {
            delete_each(client, batch).await?;
        }
    }
    Ok(paths.len())
}

/// Deletes znodes individually and ignores missing ones, which would make a whole `multi` fail.
async fn delete_each(client: &Client, paths: &[String]) -> Result<(), Error> {
    for path in paths {
        match client.delete(path, None).await {
            Ok(()) | Err(Error::NoNode) => {}
            Err(error) => return Err(error),
        }
    }
    Ok(())
}
