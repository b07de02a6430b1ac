//! Deletes a znode and all its descendants.

use std::net::SocketAddr;
use std::time::Duration;

use tokio::time::timeout;
use zookeeper_client::{Client, Error};

/// Timeout for deleting a workload's znodes.
const TIMEOUT: Duration = Duration::from_secs(10);
/// Number of deletes per `multi`, chosen to stay below the servers' request size limit.
const BATCH_SIZE: usize = 500;

/// Connects to any of `servers` and deletes `path` recursively. Returns true on success.
pub(super) async fn connect_and_delete(servers: &[SocketAddr], path: &str) -> bool {
    let cluster: Vec<String> = servers.iter().map(ToString::to_string).collect();
    let work = async {
        let client = Client::connect(&cluster.join(",")).await?;
        delete_tree(&client, path).await
    };
    matches!(timeout(TIMEOUT, work).await, Ok(Ok(_)))
}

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
