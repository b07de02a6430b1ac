//! The common requests of a session. Each fails on a server error, a timeout or a lost connection.

use bytes::Bytes;
use zkd_proto::ids::Zxid;
use zkd_proto::jute::{Record, Writer};
use zkd_proto::record::data::{Acl, Stat};
use zkd_proto::record::opcode::OpCode;
use zkd_proto::record::proto::{
    AuthPacket, ChildrenStatResponse, CreateRequest, DataResponse, PathVersionRequest,
    ReconfigRequest, SetDataRequest,
};

use super::{Response, Session, SessionError};

/// Create flags of an ephemeral znode.
const EPHEMERAL: i32 = 1;

impl Session {
    /// Creates an ephemeral znode with the ACL `world:anyone`. Returns the zxid of the create.
    pub async fn create_ephemeral(
        &mut self,
        path: &str,
        data: &[u8],
    ) -> Result<Zxid, SessionError> {
        let request = CreateRequest {
            path: path.to_owned(),
            data: Some(Bytes::copy_from_slice(data)),
            acl: Some(Acl::open()),
            flags: EPHEMERAL,
        };
        let response = self.call(OpCode::Create, |out| request.encode(out)).await?;
        Ok(response.zxid)
    }

    /// Sets the data of a znode. Returns the zxid of the change and the new `Stat`.
    pub async fn set(&mut self, path: &str, data: &[u8]) -> Result<(Zxid, Stat), SessionError> {
        let request = SetDataRequest {
            path: path.to_owned(),
            data: Some(Bytes::copy_from_slice(data)),
            version: -1,
        };
        let response = self
            .call(OpCode::SetData, |out| request.encode(out))
            .await?;
        Ok((response.zxid, response.decode()?))
    }

    /// Deletes a znode if it has this version. The version -1 matches any.
    pub async fn delete(&mut self, path: &str, version: i32) -> Result<(), SessionError> {
        let request = PathVersionRequest {
            path: path.to_owned(),
            version,
        };
        self.call(OpCode::Delete, |out| request.encode(out)).await?;
        Ok(())
    }

    /// Sends a request that reads `path` without a watch, such as `exists` or `getChildren`.
    pub async fn read(&mut self, op: OpCode, path: &str) -> Result<Response, SessionError> {
        self.call(op, |out| encode_read(op, path, out)).await
    }

    /// Reads the data and `Stat` of a znode from the connected server.
    pub async fn get(&mut self, path: &str) -> Result<DataResponse, SessionError> {
        Ok(self.read(OpCode::GetData, path).await?.decode()?)
    }

    /// Returns the zxid of the state that was read, and the names of a znode's children.
    pub async fn children(&mut self, path: &str) -> Result<(Zxid, Vec<String>), SessionError> {
        let response = self.read(OpCode::GetChildren2, path).await?;
        let listed: ChildrenStatResponse = response.decode()?;
        Ok((response.zxid, listed.children))
    }

    /// Sends one read request for each path, without waiting in between. Returns all responses,
    /// including those with an error code. The request timeout applies to each.
    pub async fn read_all(
        &mut self,
        op: OpCode,
        paths: &[String],
    ) -> Result<Vec<Response>, SessionError> {
        let mut xids = Vec::with_capacity(paths.len());
        for path in paths {
            xids.push(self.send(op, |out| encode_read(op, path, out)));
        }

        let mut responses = Vec::with_capacity(paths.len());
        for xid in xids {
            responses.push(self.receive(xid).await?);
        }
        Ok(responses)
    }

    /// Sends a `sync` request, which completes when the server has caught up with the leader.
    pub async fn sync(&mut self, path: &str) -> Result<(), SessionError> {
        self.call(OpCode::Sync, |out| out.string(path)).await?;
        Ok(())
    }

    /// Adds credentials to the current connection with an `auth` request.
    pub async fn add_identity(&mut self, packet: &AuthPacket) -> Result<(), SessionError> {
        self.call(OpCode::Auth, |out| packet.encode(out)).await?;
        Ok(())
    }

    /// Authenticates with these `digest` credentials and sends a `reconfig` request.
    pub async fn reconfig(
        &mut self,
        credentials: &'static str,
        change: &ReconfigRequest,
    ) -> Result<(), SessionError> {
        let packet = AuthPacket {
            kind: 0,
            scheme: Some("digest".to_owned()),
            auth: Some(credentials.into()),
        };
        self.add_identity(&packet).await?;
        self.call(OpCode::Reconfig, |out| change.encode(out))
            .await?;
        Ok(())
    }

    /// Closes the session, which deletes its ephemeral znodes.
    pub async fn close(mut self) -> Result<(), SessionError> {
        self.call(OpCode::CloseSession, |_| ()).await.map(drop)
    }
}

pub(super) fn encode_read(op: OpCode, path: &str, out: &mut Writer<'_>) {
    out.string(path);
    // Only `getACL` cannot set a watch.
    if op != OpCode::GetAcl {
        out.bool(false);
    }
}
