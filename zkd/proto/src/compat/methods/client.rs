//! Old method and constant names of the types in `client`.

use super::*;

#[doc(hidden)]
impl Client {
    forward!(log_in_as => set_sasl_login(&mut self, login: SaslCredentials));
    forward!(ticket => session(&self) -> &SessionState);
    forward!(next_arrival => next_event(&mut self) -> Option<ClientEvent>);
    pub fn ask(
        &mut self,
        op: OpCode,
        watch: Option<(WatchMode, String)>,
        body: impl FnOnce(&mut Writer<'_>),
    ) -> Xid {
        self.send_request(op, watch, body)
    }
    forward!(connected => on_connected(&mut self));
    forward!(closed => on_connection_closed(&mut self));
}

#[doc(hidden)]
impl SessionState {
    forward!(hello => connect_frame(&self, timeout_ms: i32) -> Vec<u8>);
    forward!(accept => apply_connect_response(
        &mut self, response: &crate::record::proto::ConnectResponse
    ) -> bool);
}

#[doc(hidden)]
impl crate::client::FrameDecoder {
    forward!(take => take_frame(&mut self) -> Result<Option<bytes::Bytes>, DecodeError>);
}
