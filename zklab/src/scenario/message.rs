//! Builds the request with which a step waits for a message between servers.

use super::condition::MessageWish;
use crate::supervisor::protocol::{MessageRequest, Request};

/// Returns the request that completes when a matching message has been observed.
pub(super) fn watch(wish: &MessageWish) -> Request {
    let word = |node: &Option<String>| node.iter().cloned().collect();
    Request::Watch(MessageRequest {
        message: wish.message.clone(),
        from: word(&wish.from),
        to: word(&wish.to),
        zxid: None,
        nth: u32::try_from(wish.nth).unwrap_or(u32::MAX),
        count: 1,
    })
}
