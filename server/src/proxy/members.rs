//! Keeps a connection to each member, on which that member reports where the master is.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::rc::Rc;

use holdfast_ids::NodeId;
use holdfast_net::links::connect::BusConnection;
use holdfast_net::wire::body;
use holdfast_net::wire::frame::FrameKind;
use tokio::task::{JoinHandle, spawn_local};

use super::routes::Heard;
use super::state::Proxy;
use crate::client::forwarding::route_report::REPORT_PERIOD_MS;
use crate::platform;

/// A member counts as silent when it has sent no report for this long, ms.
const SILENT_MS: u64 = 6 * REPORT_PERIOD_MS;
/// The first pause between two dials, ms. It doubles up to [`PAUSE_MS_MAX`].
const PAUSE_MS_MIN: u64 = 50;
const PAUSE_MS_MAX: u64 = 1000;
/// The limit for finding the addresses of a host name, ms.
const LOOK_UP_MS_MAX: u64 = 5000;

/// The address of a member's bus.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct MemberAddress {
    /// An IP address or a host name. A name is resolved again at each dial.
    pub host: String,
    /// The port of the bus.
    pub port: u16,
}

/// Listens to the `given` members, and to all members that they report. Never returns.
pub async fn follow(proxy: Rc<Proxy>, given: Vec<MemberAddress>) {
    for address in given {
        spawn_local(listen_at(proxy.clone(), address, None));
    }
    let mut learned = BTreeMap::<(NodeId, MemberAddress), JoinHandle<()>>::new();
    loop {
        platform::sleep_ms(2 * PAUSE_MS_MIN).await;
        learned.retain(|_, task| !task.is_finished());
        let routes = proxy.routes.borrow();
        for member in routes.members.iter().filter(|member| routes.of(member.id).is_none()) {
            let address = MemberAddress { host: member.host.clone(), port: member.port };
            learned
                .entry((member.id, address.clone()))
                .or_insert_with(|| spawn_local(listen_at(proxy.clone(), address, Some(member.id))));
        }
    }
}

/// Dials `address` again and again, and takes in the reports. With `learned`, only that member may answer,
/// and the function returns when the member is heard at another address or is no longer listed at this one.
async fn listen_at(proxy: Rc<Proxy>, address: MemberAddress, learned: Option<NodeId>) {
    let is_heard = |member| proxy.routes.borrow().of(member).is_some();
    let is_listed = |id| {
        let routes = proxy.routes.borrow();
        routes.members.iter().any(|it| it.id == id && it.host == address.host && it.port == address.port)
    };
    let (mut pause_ms, mut logged) = (PAUSE_MS_MIN, None);
    for attempt in 0.. {
        if learned.is_some_and(|member| is_heard(member) || !is_listed(member)) {
            return;
        }
        let why = match connect(&proxy, &address, learned, attempt).await {
            // Another task listens to this member already.
            Ok((_, connection)) if is_heard(connection.peer) => {
                let member = connection.peer;
                drop(connection);
                platform::wait_until(PAUSE_MS_MAX, || learned.is_some() || !is_heard(member)).await;
                continue;
            }
            Ok((first, connection)) => {
                tracing::info!(address = %first.address, member = %connection.peer, "a member answers");
                (pause_ms, logged) = (PAUSE_MS_MIN, None);
                take_reports(&proxy, first, connection).await
            }
            Err(why) => why,
        };
        if logged.as_ref() != Some(&why) {
            tracing::warn!(
                host = address.host,
                port = address.port,
                why,
                "a member does not answer; retrying"
            );
            logged = Some(why);
        }
        // The random part keeps the proxies of many applications from dialing at the same time.
        platform::sleep_ms(platform::rng().u64(pause_ms / 2..=pause_ms)).await;
        pause_ms = (2 * pause_ms).min(PAUSE_MS_MAX);
    }
}

/// Connects to a member, and waits for its first report. If the host has several addresses, `attempt` selects
/// one.
async fn connect(
    proxy: &Proxy,
    address: &MemberAddress,
    expected: Option<NodeId>,
    attempt: usize,
) -> Result<(Heard, BusConnection), String> {
    let MemberAddress { host, port } = address.clone();
    let look_up = platform::spawn_blocking(move || holdfast_net::platform::look_up(&host, port));
    let found = platform::within_ms(LOOK_UP_MS_MAX, look_up).await.and_then(Result::ok);
    let found = found.ok_or("the name server does not answer")?.map_err(|error| error.to_string())?;
    let address =
        attempt.checked_rem(found.len()).map(|index| found[index]).ok_or("the host has no address")?;
    let mut connection = proxy.dial_at(address, FrameKind::ProxyRoutes, expected).await?;
    Ok((next_report(address, &mut connection).await?, connection))
}

/// Takes in reports until the member falls silent or the connection ends, and returns the reason.
async fn take_reports(proxy: &Rc<Proxy>, mut heard: Heard, mut connection: BusConnection) -> String {
    let (member, address) = (connection.peer, heard.address);
    loop {
        proxy.change_routes(|routes| routes.hear(member, heard));
        match next_report(address, &mut connection).await {
            Ok(next) => heard = next,
            Err(why) => {
                proxy.change_routes(|routes| routes.lose(member));
                return why;
            }
        }
    }
}

async fn next_report(address: SocketAddr, connection: &mut BusConnection) -> Result<Heard, String> {
    let frame = platform::within_ms(SILENT_MS, connection.reader.next())
        .await
        .ok_or_else(|| format!("the member has sent nothing for {SILENT_MS} ms"))?
        .map_err(|error| error.to_string())?
        .ok_or("the member has closed the connection")?;
    let report = body::decode(&frame).map_err(|error| error.to_string())?;
    Ok(Heard { address, report })
}
