//! Old method and constant names of the types in `runtime`.

use super::*;

#[doc(hidden)]
impl LocalTlsClient {
    forward!(of => from_settings(settings: &TlsSettings) -> Result<Self, String>);
    forward!(enter => connect(
        &self, stream: TcpStream
    ) -> std::io::Result<impl Read + Write + use<>>);
}

#[doc(hidden)]
impl TlsClient {
    forward!(of => from_settings(
        settings: &TlsSettings, key: Option<&Path>
    ) -> Result<Self, String>);
    forward!(enter => connect(
        &self, socket: TcpStream, host: &str
    ) -> std::io::Result<SecureStream>);
}

#[doc(hidden)]
impl crate::runtime::election_port::ElectionPort {
    forward!(move_to => rebind_and_advertise(
        &mut self, listen: Vec<(String, u16)>, advertised: &[(String, u16)]
    ));
}
