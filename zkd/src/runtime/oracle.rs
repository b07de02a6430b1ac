//! The file by which somebody's failure detector lets one of two servers go on alone (`oraclePath`).

use std::path::Path;
use std::time::Duration;

use tokio::io::AsyncReadExt;

use super::core::CoreSender;
use crate::config::Config;
use crate::peer::Input;

/// How often it is read.
const EVERY: Duration = Duration::from_millis(50);

/// Tells the core whenever the file says something else. One that cannot be read within a tick says no.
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
                        tracing::warn!("{name} lets this server go on without the other one of two")
                    }
                    Ok(false) => tracing::info!("{name} does not let this server go on alone"),
                    Err(error) => tracing::warn!(
                        "{name} (oraclePath): {error}; expected 1 or 0 in it, and 0 counts"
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
