//! Builds the request with which a step waits for a message between servers.

use zklab_ensemble::fault::message::MessageSelection;
use zklab_ensemble::supervisor::protocol::Request;

use crate::spec::condition::MessageTrigger;

/// Returns the request that completes when a matching message has been observed.
pub(crate) fn await_message_request(trigger: &MessageTrigger) -> Request {
    let selectors = |node: &Option<String>| node.iter().cloned().collect();
    Request::Watch(MessageSelection {
        message: trigger.message.clone(),
        from: selectors(&trigger.from),
        to: selectors(&trigger.to),
        zxid: None,
        nth: u32::try_from(trigger.nth).unwrap_or(u32::MAX),
        count: 1,
    })
}
