//! Polls the `oraclePath` file, through which an external failure detector allows one of two
//! servers to continue alone.

use std::path::Path;
use std::time::Duration;

use tokio::io::AsyncReadExt;
use zkd_config::Config;
use zkd_proto::log;
use zkd_replication::peer::Input;

use crate::inbox::DriverSender;

/// Interval between reads of the file.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Spawns a task that sends each change of the oracle's value to the driver. A file that cannot be
/// read within a tick counts as 0.
pub(crate) fn spawn_poller(config: &Config, driver: DriverSender) {
    let Some(path) = config.modes.oracle.clone() else {
        return;
    };

    let timeout = Duration::from_millis(config.tick_time_ms);
    tokio::spawn(async move {
        let mut previous = None;
        loop {
            let value = tokio::time::timeout(timeout, read_oracle(&path)).await;
            let value = value
                .unwrap_or_else(|elapsed| Err(elapsed.into()))
                .map_err(|error| error.kind());

            if previous.replace(value) != Some(value) {
                let name = path.display();
                match value {
                    Ok(true) => {
                        log::warn!(
                            "Oracle {name} allows this server to continue without the other server"
                        )
                    }
                    Ok(false) => {
                        log::info!("Oracle {name} does not allow this server to continue alone")
                    }
                    Err(error) => log::warn!(
                        "failed to read {name} (oraclePath): {error}; expected 1 or 0, assuming 0"
                    ),
                }
                driver.send_input(Input::Oracle(value == Ok(true)));
            }

            tokio::time::sleep(POLL_INTERVAL).await;
        }
    });
}

async fn read_oracle(path: &Path) -> std::io::Result<bool> {
    Ok(tokio::fs::File::open(path).await?.read_u8().await? == b'1')
}
