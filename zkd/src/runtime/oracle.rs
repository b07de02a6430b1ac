//! Polls the `oraclePath` file, through which an external failure detector allows one of two
//! servers to continue alone.

use std::path::Path;
use std::time::Duration;

use tokio::io::AsyncReadExt;

use super::core::CoreSender;
use crate::config::Config;
use crate::peer::Input;

/// Interval between reads of the file.
const EVERY: Duration = Duration::from_millis(50);

/// Spawns a task that sends each change of the oracle's value to the driver. A file that cannot be
/// read within a tick counts as 0.
pub(super) fn watch(config: &Config, core: CoreSender) {
    let Some(path) = config.modes.oracle.clone() else {
        return;
    };
    let patience = Duration::from_millis(config.tick_time_ms);
    tokio::spawn(async move {
        let mut told = None;
        loop {
            let said = tokio::time::timeout(patience, grants(&path)).await;
            let said = said
                .unwrap_or_else(|late| Err(late.into()))
                .map_err(|error| error.kind());
            if told.replace(said) != Some(said) {
                let name = path.display();
                match said {
                    Ok(true) => {
                        tracing::warn!("Oracle {name} allows this server to continue without the other server")
                    }
                    Ok(false) => tracing::info!("Oracle {name} does not allow this server to continue alone"),
                    Err(error) => tracing::warn!(
                        "failed to read {name} (oraclePath): {error}; expected 1 or 0, assuming 0"
                    ),
                }
                core.peer(Input::Oracle(said == Ok(true)));
            }
            tokio::time::sleep(EVERY).await;
        }
    });
}

async fn grants(path: &Path) -> std::io::Result<bool> {
    Ok(tokio::fs::File::open(path).await?.read_u8().await? == b'1')
}
