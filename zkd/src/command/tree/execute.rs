//! Sends the writes of a plan, in batches, and stops after the first batch with a failure.
//!
//! Every change of an existing znode carries the version that was compared. A znode that is deleted
//! and created again can have that same version, and the protocol has no condition on the czxid. So
//! the czxid is checked just before each batch, and again in the response.

use bytes::Bytes;
use zkd::client::Response;
use zkd::error::{ErrorCode, ExitStatus};
use zkd::jute::{Reader, Record};
use zkd::record::data::{Acl, Stat};
use zkd::record::opcode::OpCode;
use zkd::record::proto::{
    CreateRequest, CreateTtlRequest, MultiHeader, PathVersionRequest, SetAclRequest, SetDataRequest,
};
use zkd_state::tree::EphemeralKind;

use super::super::connection::{
    BATCH_ZNODES, Connection, ConnectionError, Lookup, Request, error_name, read_request,
};
use super::super::progress::Progress;
use super::super::{CommandError, print_stderr, walk};
use super::interrupt;
use super::plan::{Action, Plan, Step};
use super::survey::{self, LiveState};
use super::target::TargetArgs;

/// Size in bytes of a request's header, which counts against `jute.maxbuffer`.
const HEADER_BYTES: usize = 8;
/// Size in bytes after which a batch takes no further write.
const BATCH_BYTES: usize = 1 << 20;
/// The create flags of a container and of a TTL znode.
const CONTAINER_FLAGS: i32 = 4;
const TTL_FLAGS: i32 = 5;
/// The child that is created and deleted to advance a sequence counter.
const SEQUENCE_CHILD: &str = "/zkd-advance-sequence";
/// Maximum number by which one multi advances a sequence counter.
const SEQUENCE_STEP: usize = 500;

/// Reason why the writes stopped.
#[derive(Debug, thiserror::Error)]
enum WriteError {
    #[error("{0} was changed by another client after the comparison, and was not overwritten")]
    Changed(String),
    #[error(
        "{0} was deleted and created again while it was written, and the new znode was \
         overwritten; `zkd history` shows its previous value"
    )]
    Recreated(String),
    #[error("failed to write {path}: {}{}", error_name(*.code), advice(*.code))]
    Rejected { path: String, code: i32 },
    #[error(
        "the connection closed while {0} was written. If that happens again at this znode, the \
         servers' jute.maxbuffer may be lower than --max-buffer"
    )]
    Lost(String),
    #[error("interrupted by a signal")]
    Interrupted,
    #[error(transparent)]
    Connection(#[from] ConnectionError),
}

fn advice(code: i32) -> &'static str {
    match ErrorCode::from_code(code) {
        Some(ErrorCode::NoAuth) => {
            "; the ACL of the znode or its parent does not permit it. Authenticate with --auth, \
             --jaas or --cert, for example as the super user"
        }
        Some(ErrorCode::InvalidAcl) => {
            "; the servers do not support a scheme or an id in its ACL, or they are older than \
             ZooKeeper 3.7 and need --auth to restore a protected parent"
        }
        Some(ErrorCode::Unimplemented) => "; TTL znodes need extendedTypesEnabled=true",
        Some(ErrorCode::QuotaExceeded) => "; raise the quota",
        _ => "",
    }
}

/// Makes the writes of `plan`. After a failure, removes the temporary ACLs if that is possible.
pub(super) fn run(
    connection: &Connection,
    plan: &Plan<'_>,
    options: &TargetArgs,
) -> Result<(), CommandError> {
    let mut writer = PlanWriter {
        connection,
        plan,
        progress: Progress::start("writing znodes", Some(plan.steps.len() as u64)),
        done_count: 0,
    };
    let Err(error) = writer.write_steps() else {
        return Ok(());
    };

    let status = match error {
        WriteError::Lost(_)
        | WriteError::Connection(ConnectionError::Lost | ConnectionError::Unreachable(_)) => {
            ExitStatus::Unreachable
        }
        _ => ExitStatus::Failure,
    };

    let done_count = writer.done_count;
    let total_count = plan.steps.len();
    let remedy = match error {
        WriteError::Rejected { .. } => "correct that, and then repeat the command to continue",
        _ => "repeat the command to continue",
    };
    let mut message =
        format!("{error}\nstopped after {done_count} of {total_count} writes; {remedy}");
    if plan
        .steps
        .iter()
        .any(|step| step.action == Action::FinishAcl)
    {
        message.push_str(match remove_temporary_acls(connection, plan, options) {
            Ok(true) => ". The temporary ACLs were removed, so a protected parent now needs --auth",
            Ok(false) | Err(_) => {
                ". Until then, some parents keep an ACL entry for this client, and may not let \
                 other clients create children"
            }
        });
    }
    Err(CommandError::new(status, message))
}

/// Compares the subtree again, because the outcome of the last writes may be unknown, and gives
/// each znode with a temporary ACL its final one. Returns true if none can be left.
fn remove_temporary_acls(
    connection: &Connection,
    failed: &Plan<'_>,
    options: &TargetArgs,
) -> Result<bool, ConnectionError> {
    let plan = Plan::new(connection, failed.wanted, options)?;
    let is_left =
        |step: &&Step| step.action == Action::FinishAcl && plan.expected(**step).is_some();
    let requests: Vec<_> = (plan.steps.iter().filter(is_left))
        .map(|step| request(&plan, *step))
        .collect();
    // Servers before ZooKeeper 3.7 do not reveal which entry is this client's.
    let mut is_complete = !failed.temporary.iter().any(
        |index| matches!(plan.states[*index], LiveState::Present(live) if live.acl.is_conflict()),
    );
    for batch in requests.chunks(BATCH_ZNODES) {
        let responses = connection.write_all(batch)?;
        let is_done = |it: &&Response| it.err == 0 || it.err == ErrorCode::NoNode.code();
        is_complete &= responses.iter().filter(is_done).count() == batch.len();
    }
    Ok(is_complete)
}

fn check_interrupt() -> Result<(), WriteError> {
    match interrupt::is_requested() {
        true => Err(WriteError::Interrupted),
        false => Ok(()),
    }
}

/// State of carrying out a plan.
struct PlanWriter<'a> {
    connection: &'a Connection,
    plan: &'a Plan<'a>,
    progress: Progress,
    done_count: usize,
}

impl PlanWriter<'_> {
    fn write_steps(&mut self) -> Result<(), WriteError> {
        let plan = self.plan;
        // A batch has one action, so that no temporary ACL entry is removed after a failed create.
        for mut steps in plan.steps.chunk_by(|a, b| a.action == b.action) {
            while let Some(&first) = steps.first() {
                check_interrupt()?;
                let mut requests = Vec::new();
                if first.action == Action::AdvanceSequence {
                    self.advance_sequence(first)?;
                    steps = &steps[1..];
                    continue;
                }

                let mut batch_bytes = 0;
                for &step in steps.iter().take(BATCH_ZNODES) {
                    let request = request(plan, step);
                    batch_bytes += request.1.len();
                    requests.push(request);
                    if batch_bytes >= BATCH_BYTES {
                        break;
                    }
                }

                let batch;
                (batch, steps) = steps.split_at(requests.len());
                self.check_identities(batch)?;
                self.write_batch(batch, &requests)?;
            }
        }
        Ok(())
    }

    /// Fails if a znode of `steps` is no longer the one that was compared.
    fn check_identities(&self, steps: &[Step]) -> Result<(), WriteError> {
        let plan = self.plan;
        let existing: Vec<_> = (steps.iter())
            .filter_map(|&step| Some((plan.path(step), plan.expected(step)?.0)))
            .collect();
        let requests: Vec<_> = (existing.iter())
            .map(|(path, _)| read_request(OpCode::Exists, path))
            .collect();
        for ((path, czxid), response) in existing.iter().zip(self.connection.read_all(&requests)?) {
            match Lookup::<Stat>::new(&response, path)? {
                Lookup::Found(stat) if stat.czxid == *czxid => {}
                // The write reports whether that is a failure.
                Lookup::Missing => {}
                _ => return Err(WriteError::Changed((*path).to_owned())),
            }
        }
        Ok(())
    }

    fn write_batch(&mut self, steps: &[Step], requests: &[Request]) -> Result<(), WriteError> {
        let responses = self.connection.write_all(requests)?;
        let mut first_error = None;
        for (at, &step) in steps.iter().enumerate() {
            match self.check_response(step, responses.get(at)) {
                Ok(()) => self.done_count += 1,
                Err(error) => {
                    first_error.get_or_insert(error);
                }
            }
        }
        self.progress.add(steps.len());
        first_error.map_or(Ok(()), Err)
    }

    fn check_response(&self, step: Step, response: Option<&Response>) -> Result<(), WriteError> {
        let path = || self.plan.path(step).to_owned();
        let response = response.ok_or_else(|| WriteError::Lost(path()))?;
        match (ErrorCode::from_code(response.err), step.action) {
            // The server removes an empty container or an expired TTL znode at any time.
            (Some(ErrorCode::NoNode), Action::FinishAcl)
            | (Some(ErrorCode::Ok | ErrorCode::NoNode), Action::Delete)
            | (Some(ErrorCode::Ok), Action::Create) => Ok(()),
            (Some(ErrorCode::Ok), _) => {
                let stat: Stat = response.read().map_err(ConnectionError::from)?;
                match self.plan.expected(step) {
                    Some((czxid, _)) if czxid != stat.czxid => Err(WriteError::Recreated(path())),
                    _ => Ok(()),
                }
            }
            (
                Some(
                    ErrorCode::BadVersion
                    | ErrorCode::NodeExists
                    | ErrorCode::NoNode
                    | ErrorCode::NotEmpty,
                ),
                _,
            ) => Err(WriteError::Changed(path())),
            _ => Err(WriteError::Rejected {
                path: path(),
                code: response.err,
            }),
        }
    }

    /// Advances a sequence counter with multis, so that no other client ever finds the child.
    fn advance_sequence(&mut self, step: Step) -> Result<(), WriteError> {
        let path = self.plan.path(step);
        let (_, pair) = request(self.plan, step);
        let end = MultiHeader::END.to_vec();
        let capacity = (self.plan.request_bytes_max).saturating_sub(HEADER_BYTES + end.len());
        let pairs_max = (capacity / pair.len()).clamp(1, SEQUENCE_STEP);

        let mut left_count = self.plan.sequence_lags[&step.index] as usize;
        let label = format!("advancing the sequence counter of {path}");
        let progress = Progress::start(label, Some(left_count as u64));
        while left_count > 0 {
            check_interrupt()?;
            let count = left_count.min(pairs_max);
            let body = [pair.repeat(count), end.clone()].concat();
            let responses = self.connection.write_all(&[(OpCode::Multi, body)])?;
            let lost = || WriteError::Lost(path.to_owned());
            let code = multi_error(responses.first().ok_or_else(lost)?)?;
            if code != 0 {
                let path = path.to_owned();
                return Err(WriteError::Rejected { path, code });
            }
            left_count -= count;
            progress.add(count);
        }

        self.done_count += 1;
        self.progress.add(1);
        self.warn_of_other_creates(step)
    }

    /// Warns if the counter that `step` has advanced is higher than that step explains.
    fn warn_of_other_creates(&self, step: Step) -> Result<(), WriteError> {
        let path = self.plan.path(step);
        let start = match self.plan.states[step.index] {
            LiveState::Present(live) => live.next_sequence,
            LiveState::Missing | LiveState::Unreadable => 0,
        };
        let expected = start.saturating_add_unsigned(self.plan.sequence_lags[&step.index]);
        for response in self
            .connection
            .read_all(&[read_request(OpCode::Exists, path)])?
        {
            if let Lookup::Found(stat) = Lookup::<Stat>::new(&response, path)?
                && survey::next_sequence(&stat) > expected
            {
                print_stderr(&format!(
                    "warning: another client created children of {path} while its sequence counter \
                     was advanced. They may sort before the restored children or have their names"
                ));
            }
        }
        Ok(())
    }
}

/// Returns the error code of a multi, or 0. In a failed multi, every result is an error, and those
/// before the failed operation have the code 0.
fn multi_error(response: &Response) -> Result<i32, ConnectionError> {
    let mut reader = Reader::new(&response.body);
    while !reader.is_empty() {
        let result = MultiHeader::decode(&mut reader)?;
        if result.done || result.kind != OpCode::Error.code() {
            break;
        }
        match reader.int("err")? {
            0 => {}
            code => return Ok(code),
        }
    }
    Ok(response.err)
}

/// Returns the size of the request of `step`, as `jute.maxbuffer` limits it.
pub(super) fn request_bytes(plan: &Plan<'_>, step: Step) -> usize {
    HEADER_BYTES + request(plan, step).1.len()
}

/// Encodes `step`. For [`Action::AdvanceSequence`], returns the two operations that advance the
/// counter by 1.
fn request(plan: &Plan<'_>, step: Step) -> Request {
    let path = plan.path(step).to_owned();
    let version = plan.expected(step).map_or(0, |(_, version)| version);
    let znode = || &plan.wanted.znodes[step.index];
    match step.action {
        Action::Create => create_request(plan, step.index),
        Action::SetData => {
            let data = znode().data.map(Bytes::copy_from_slice);
            let request = SetDataRequest {
                path,
                data,
                version,
            };
            (OpCode::SetData, request.to_vec())
        }
        Action::OpenAcl | Action::SetAcl | Action::FinishAcl => {
            let acl = Some(znode().acl.to_vec());
            (
                OpCode::SetAcl,
                SetAclRequest { path, acl, version }.to_vec(),
            )
        }
        Action::Delete => (
            OpCode::Delete,
            PathVersionRequest { path, version }.to_vec(),
        ),
        Action::AdvanceSequence => {
            let path = walk::prefixed(&path, SEQUENCE_CHILD);
            let header = |op: OpCode| {
                MultiHeader {
                    kind: op.code(),
                    done: false,
                    err: -1,
                }
                .to_vec()
            };
            let acl = Some(Acl::open());
            let create = CreateRequest {
                path: path.clone(),
                data: None,
                acl,
                flags: 0,
            }
            .to_vec();
            let delete = PathVersionRequest { path, version: 0 }.to_vec();
            let pair = [
                header(OpCode::Create),
                create,
                header(OpCode::Delete),
                delete,
            ];
            (OpCode::Multi, pair.concat())
        }
    }
}

fn create_request(plan: &Plan<'_>, index: usize) -> Request {
    let znode = &plan.wanted.znodes[index];
    let path = znode.path.to_string();
    let data = znode.data.map(Bytes::copy_from_slice);

    let mut acl = if plan.exclusive.contains(&index) {
        survey::without_create(znode.acl)
    } else {
        znode.acl.to_vec()
    };
    if plan.temporary.contains(&index) {
        let public_entry = (plan.public_entry.as_ref()).filter(|_| survey::is_public(znode.acl));
        acl.extend(public_entry.or(plan.temporary_entry.as_ref()).cloned());
    }
    let acl = Some(acl);

    let (op, flags) = match znode.kind {
        EphemeralKind::Ttl(ttl) => {
            let request = CreateTtlRequest {
                path,
                data,
                acl,
                flags: TTL_FLAGS,
                ttl,
            };
            return (OpCode::CreateTtl, request.to_vec());
        }
        EphemeralKind::Container => (OpCode::CreateContainer, CONTAINER_FLAGS),
        EphemeralKind::Persistent | EphemeralKind::Ephemeral(_) => (OpCode::Create, 0),
    };
    let request = CreateRequest {
        path,
        data,
        acl,
        flags,
    };
    (op, request.to_vec())
}
