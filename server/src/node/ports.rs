//! Passes changes from CONFIG SET to the listeners of the client ports, which are owned by tasks on other
//! threads.

use std::sync::OnceLock;

use holdfast_storage::platform::locks::Mutex;
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};

use crate::config::Config;

/// Checks a change from the first configuration to the second, and loads its certificates.
type Prepare = Box<dyn Fn(&Config, &Config) -> Result<(), String> + Send + Sync>;

/// A request that a port be reopened as configured. The port's task sends an error if there is one, and then
/// drops the request.
pub type Reopen = UnboundedSender<String>;

/// Lets CONFIG SET reach the tasks that listen on the client ports.
#[derive(Default)]
pub struct Ports {
    prepare: OnceLock<Prepare>,
    tasks: Mutex<Vec<UnboundedSender<Reopen>>>,
}

impl Ports {
    /// Sets what [`Self::prepare`] does. Only the first call counts.
    pub fn prepare_by(&self, prepare: Prepare) {
        self.prepare.get_or_init(|| prepare);
    }

    /// Checks the new addresses and loads the new certificates. This is the last step at which CONFIG SET may
    /// refuse a change.
    ///
    /// # Errors
    /// When an address cannot be bound, or a certificate cannot be used. Nothing has changed then.
    pub fn prepare(&self, old: &Config, new: &Config) -> Result<(), String> {
        self.prepare.get().map_or(Ok(()), |prepare| prepare(old, new))
    }

    /// Returns a channel on which the task of one port receives requests to reopen its port.
    pub fn requests(&self) -> UnboundedReceiver<Reopen> {
        let (sender, receiver) = unbounded_channel();
        self.tasks.lock().push(sender);
        receiver
    }

    /// Asks all ports at once to reopen as configured. The future completes when all have done so, or with
    /// the error of a port that could not.
    pub fn reopen(&self) -> impl Future<Output = Result<(), String>> + use<> {
        let (request, mut errors) = unbounded_channel();
        self.tasks.lock().retain(|task| task.send(request.clone()).is_ok());
        async move { errors.recv().await.map_or(Ok(()), Err) }
    }
}
