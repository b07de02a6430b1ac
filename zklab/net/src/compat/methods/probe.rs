//! Old method and constant names of the types in `probe`.

use super::*;

#[doc(hidden)]
impl FeedReader {
    forward!(rest => drain(self) -> Vec<FeedLine>);
}

#[doc(hidden)]
impl Session {
    forward!(ticket => session_state(&self) -> SessionState);
    pub async fn look(&mut self, path: &str) -> Result<(Zxid, DataResponse), SessionError> {
        self.get_with_zxid(path).await
    }
}
