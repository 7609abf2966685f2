//! Sends Raft's requests to other members, over connections of kind Metadata. Each `MemberClient` has its own
//! connection to one member. Answers arrive in request order, so the connection is dropped if an answer is
//! missed.

use std::time::Duration;

use holdfast_ids::{ClusterId, NodeId};
use holdfast_net::links::address_book::AddressBook;
use holdfast_net::links::connect::{BusConnection, ConnectError, connect};
use holdfast_net::platform;
use holdfast_net::wire::body::{self, BodyError};
use holdfast_net::wire::frame::{FrameError, FrameKind};
use holdfast_net::wire::hello::Identity;
use openraft::error::{InstallSnapshotError, NetworkError, RPCError, RaftError, Unreachable};
use openraft::network::{Backoff, RPCOption, RaftNetwork, RaftNetworkFactory};
use openraft::raft::{
    AppendEntriesRequest, AppendEntriesResponse, InstallSnapshotRequest, InstallSnapshotResponse,
    VoteRequest, VoteResponse,
};

use super::disk_time::DiskTime;
use super::forks::Forks;
use super::member_progress::MemberProgress;
use super::settings::{LONG_REQUEST_MS, Settings};
use crate::messages::{Answer, Question, RaftMember, Request, TypeConfig, raft_id};

/// Why a request got no answer.
#[derive(Debug, thiserror::Error)]
pub enum RequestError {
    /// The member's address is not known. The request was not sent.
    #[error("the address of node {0} is not known")]
    Unknown(NodeId),
    /// There is no connection. The request was not sent.
    #[error(transparent)]
    Connect(#[from] ConnectError),
    /// The connection failed. The request may have arrived.
    #[error(transparent)]
    Frame(#[from] FrameError),
    /// The connection ended. The request may have arrived.
    #[error("the connection ended before the answer arrived")]
    Ended,
    /// The answer cannot be read.
    #[error(transparent)]
    Body(#[from] BodyError),
    /// No answer in time. The request may have arrived.
    #[error("no answer in time from the other node")]
    Slow,
    /// The asked node is not in this cluster, or on the other side of a fork. It did not process the request.
    #[error("the other node belongs to another cluster")]
    OtherCluster,
    /// The answer belongs to another request, or says that the request failed.
    #[error("{0}")]
    Refused(String),
}

/// Sends requests to one member.
pub struct MemberClient {
    common: MemberClients,
    target: NodeId,
    connection: Option<BusConnection>,
}

impl MemberClient {
    /// Connects, unless there is a connection. That takes several round trips, so it has a time limit of its
    /// own.
    ///
    /// # Errors
    /// When the member cannot be reached in time.
    pub async fn connect(&mut self) -> Result<(), RequestError> {
        self.connection = Some(self.take_connection().await?);
        Ok(())
    }

    async fn take_connection(&mut self) -> Result<BusConnection, RequestError> {
        let MemberClients { identity, book, settings, .. } = &self.common;
        if let Some(connection) = self.connection.take()
            && identity.starts.is_present(connection.peer, connection.start)
        {
            return Ok(connection);
        }
        let address = book.bus_of(self.target).ok_or(RequestError::Unknown(self.target))?;
        let connecting = connect(identity, address, FrameKind::Metadata, Some(self.target));
        let connected = platform::within_ms(settings.connect_ms(), connecting).await;
        Ok(connected.ok_or(RequestError::Slow)??.0)
    }

    /// Sends one request, and waits for the answer for `within`, counted from when the connection is up.
    ///
    /// # Errors
    /// When no answer arrived in time, or the request failed.
    pub async fn ask(&mut self, question: Question, within: Duration) -> Result<Answer, RequestError> {
        // The connection is taken out of `self`, so that it is not reused if it fails or if the request is
        // dropped on a timeout.
        let mut connection = self.take_connection().await?;
        let side = self.common.forks.own_side();
        let request = body::encode(&Request { cluster: self.common.cluster, question, side })?;
        let talk = async {
            connection.writer.send(&request).await?;
            connection.reader.next().await?.ok_or(RequestError::Ended)
        };
        let answer =
            platform::within_ms(within.as_millis() as u64, talk).await.ok_or(RequestError::Slow)??;
        let answer = body::decode(&answer)?;
        self.connection = Some(connection);
        match answer {
            Answer::Failed(why) => Err(RequestError::Refused(why)),
            Answer::OtherCluster => Err(RequestError::OtherCluster),
            Answer::Forked(side) => {
                self.common.forks.on_fork(&side);
                Err(RequestError::OtherCluster)
            }
            answer => Ok(answer),
        }
    }
}

fn wrong_answer(answer: &Answer) -> RequestError {
    RequestError::Refused(format!("the reply does not match the request: {answer:?}"))
}

/// The error for Raft, which tries again after a pause, whatever the cause.
fn unreachable(error: &RequestError) -> Unreachable {
    Unreachable::new(error)
}

impl RaftNetwork<TypeConfig> for MemberClient {
    async fn append_entries(
        &mut self,
        request: AppendEntriesRequest<TypeConfig>,
        _: RPCOption,
    ) -> Result<AppendEntriesResponse<u64>, RPCError<u64, RaftMember, RaftError<u64>>> {
        let leader = request.vote;
        let before = request.prev_log_id;
        let committed = request.leader_commit;
        let last = request.entries.last().map(|entry| entry.log_id);
        let within = Duration::from_millis(self.common.settings.append_ms(&self.common.disk));
        match self.ask(Question::Append(request), within).await {
            Ok(Answer::Append(response)) => {
                let member = raft_id(self.target);
                if self.common.progress.on_answer(member, leader, before, last, &response) {
                    return Err(unreachable(&RequestError::Refused(
                        "the member has lost its log of the metadata group".into(),
                    ))
                    .into());
                }
                if matches!(response, AppendEntriesResponse::Success) {
                    self.common.progress.note_committed(member, leader, committed);
                }
                Ok(response)
            }
            Ok(other) => Err(unreachable(&wrong_answer(&other)).into()),
            // Raft retries without a pause, because the timeout has already taken long enough.
            Err(error @ RequestError::Slow) => Err(NetworkError::new(&error).into()),
            Err(error) => Err(unreachable(&error).into()),
        }
    }

    async fn install_snapshot(
        &mut self,
        request: InstallSnapshotRequest<TypeConfig>,
        _: RPCOption,
    ) -> Result<InstallSnapshotResponse<u64>, RPCError<u64, RaftMember, RaftError<u64, InstallSnapshotError>>>
    {
        let leader = request.vote;
        let upto = request.meta.last_log_id.filter(|_| request.done);
        match self.ask(Question::Snapshot(request), Duration::from_millis(LONG_REQUEST_MS)).await {
            Ok(Answer::Snapshot(response)) => {
                if response.vote <= leader {
                    self.common.progress.note_entries(raft_id(self.target), leader, upto);
                }
                Ok(response)
            }
            Ok(other) => Err(unreachable(&wrong_answer(&other)).into()),
            Err(error) => Err(unreachable(&error).into()),
        }
    }

    async fn vote(
        &mut self,
        request: VoteRequest<u64>,
        _: RPCOption,
    ) -> Result<VoteResponse<u64>, RPCError<u64, RaftMember, RaftError<u64>>> {
        match self.ask(Question::Vote(request), Duration::from_millis(LONG_REQUEST_MS)).await {
            Ok(Answer::Vote(response)) => Ok(response),
            Ok(other) => Err(unreachable(&wrong_answer(&other)).into()),
            Err(error) => Err(unreachable(&error).into()),
        }
    }

    fn backoff(&self) -> Backoff {
        // A short pause, so that a node that comes back hears from the leader before it would start an
        // election.
        Backoff::new(std::iter::repeat(Duration::from_millis(self.common.settings.heartbeat_ms())))
    }
}

/// Makes [`MemberClient`]s.
#[derive(Clone)]
pub struct MemberClients {
    /// This node's identity for hellos.
    pub identity: Identity,
    /// The addresses of the members.
    pub book: AddressBook,
    /// The cluster whose group this is.
    pub cluster: ClusterId,
    /// The time limits.
    pub settings: Settings,
    /// The measured sync times of this node's disk. Those of the other members are assumed to be similar.
    pub disk: DiskTime,
    /// Which entries the members have.
    pub progress: MemberProgress,
    /// Detects whether another node's history has diverged (forked) from this node's history.
    pub forks: Forks,
}

impl MemberClients {
    /// A [`MemberClient`] for `member`.
    pub fn client_for(&self, member: &RaftMember) -> MemberClient {
        MemberClient { common: self.clone(), target: member.node(), connection: None }
    }
}

impl RaftNetworkFactory<TypeConfig> for MemberClients {
    type Network = MemberClient;

    async fn new_client(&mut self, _: u64, member: &RaftMember) -> MemberClient {
        self.client_for(member)
    }
}
