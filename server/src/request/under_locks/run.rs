//! The state that the five steps of one request share.

use std::sync::Arc;

use crate::call::Call;
use crate::client::key_events::Recorder;
use crate::client::session::Session;
use crate::config::Config;
use crate::node::Node;
use crate::request::needs::Needs;
use crate::request::reply_gate::Output;
use crate::request::scratch::Turn;

/// A request that has passed the checks that need no lock.
#[derive(Clone, Copy)]
pub struct Request<'c> {
    /// What the client has sent.
    pub call: Call<'c>,
    /// For EXEC: the queued commands.
    pub queued: &'c [Call<'c>],
    pub needs: Needs,
}

/// One attempt to run a request. Every request passes all steps, so they are inlined into one function, and
/// the compiler keeps these fields in registers.
pub(super) struct Run<'r> {
    pub node: &'r Arc<Node>,
    pub config: &'r Config,
    pub session: &'r mut Session,
    pub request: &'r Request<'r>,
    pub output: &'r mut Output,
    pub turn: &'r mut Turn,
    /// Records the request's keyspace events, if `notify-keyspace-events` asks for any.
    pub events: Option<&'r Recorder>,
}
