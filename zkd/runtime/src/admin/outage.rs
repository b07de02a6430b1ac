//! The commands behind `zkd status` and `zkd recover`. Only the local socket offers them, because
//! `outage` shows paths and addresses, and `recover` gives up writes.

use serde_json::{Value, json};

use crate::status::admin::bare_response;
use crate::status_source::StatusSource;

/// Runs `outage`: returns the cause, the members and the advice, or no field if the server serves.
pub(super) fn describe(status: &StatusSource) -> Value {
    let Some(outage) = status.metrics.data.outage() else {
        return json!({});
    };
    json!({
        "outage_cause": outage.cause().name(),
        "outage_message": outage.describe_cause(),
        "data_message": outage.report.finding(),
        "members": outage.describe_members(),
        "advice": outage.advice(),
    })
}

/// Runs `recover`. Returns when the election has started.
pub(super) async fn recover(status: &StatusSource) -> Value {
    let error = match status.driver.recover().await {
        Some(Ok(zxid)) => return json!({"zxid": zxid.to_string()}),
        Some(Err(error)) => error.to_string(),
        None => "the server is shutting down".to_owned(),
    };
    bare_response("recover", Some(&error))
}
