//! One run: a machine becomes sick, and is destroyed. Then the other two must serve every acknowledged write.

use std::path::Path;
use std::sync::mpsc;
use std::time::{Duration, Instant, SystemTime};

use anyhow::{Context, Result, anyhow, ensure};
use holdfast_harness::network::MACHINES;
use rustix::process::Signal;

use super::combinations::{Combination, Layout, Load, Place};
use super::machines::Machines;
use super::sickness::{Patient, Sickness};
use super::store::Store;
use super::writers::Writer;

const MEASURED_FROM: Duration = Duration::from_secs(30);
const DESTROYED_AFTER: Duration = Duration::from_secs(45);
const REPLACED_WITHIN: Duration = Duration::from_secs(90);
/// Light writes before the fault. Meanwhile the nodes learn their usual round trips, and each other's clocks.
const HEALTHY_WRITES: usize = 150;
const LIGHT_INTERVAL: Duration = Duration::from_millis(20);
/// With this interval, the bulk writers together offer 2 MiB/s.
const BULK_INTERVAL: Duration = Duration::from_millis(250);

/// When the sick machine is destroyed.
#[derive(Clone, Copy)]
pub enum Destruction {
    AfterMeasuring,
    /// As soon as every shard has acknowledged some writes in spite of the sickness.
    WhenWritesAreServed,
    /// As soon as another machine has the master. The run fails if that does not happen.
    WhenMasterIsReplaced,
}

pub struct Measured {
    /// The share of time that the light writer of the worst shard has spent in slow writes. It means
    /// something only with [`Destruction::AfterMeasuring`].
    pub slow_share: f64,
    /// The time from the destruction until every light writer was served again.
    pub recovery: Duration,
}

/// Fails if an acknowledged write is lost, or if a shard is not served. The logs stay in `directory`.
pub fn run<S: Store>(
    directory: &Path,
    combination: Combination,
    destruction: Destruction,
) -> Result<Measured> {
    let machines = Machines::create(directory, combination.sickness).context("set up the machines")?;
    let store = S::start(&machines, combination).context("start the servers")?;
    let leading = store.leading_machine()?;
    let machine = match (combination.place, combination.layout) {
        (Place::Master, _) => leading,
        // The last machine is the witness.
        (Place::Replica, Layout::WithWitness) => usize::from(leading == 0),
        (Place::Replica, _) => (leading + 1) % MACHINES,
    };
    let patient = Patient {
        network: &machines.network,
        machine,
        disk: machines.disk(machine),
        set_clock: &|ahead_s| store.set_clock(machine, ahead_s),
        processes: store.processes_on(machine),
    };
    let started = Instant::now();
    let mut writers = start_writers(&store, combination.load, machine);
    for writer in &writers {
        writer.wait_for_writes(if writer.load == Load::Light { HEALTHY_WRITES } else { 1 }, started)?;
    }

    let (origin, wall_clock) = (Instant::now(), SystemTime::UNIX_EPOCH.elapsed()?);
    let measured = sicken_and_destroy(&store, &patient, combination.sickness, destruction, &writers);
    let timelines = String::from_iter(writers.iter().map(|writer| writer.timeline(origin)));
    let head = format!("machine {machine} became sick at the Unix time {:.2}", wall_clock.as_secs_f64());
    std::fs::write(machines.log("writers"), format!("{head}\n{timelines}"))?;
    let measured = measured?;
    writers.iter_mut().try_for_each(Writer::check)?;
    Ok(measured)
}

fn start_writers(store: &impl Store, load: Load, sick_machine: usize) -> Vec<Writer> {
    let light = store.sets(Load::Light, sick_machine);
    let bulk = if load == Load::Bulk { store.sets(Load::Bulk, sick_machine) } else { Vec::new() };
    let bulk_interval = BULK_INTERVAL * bulk.len() as u32;
    let light = light.into_iter().map(|set| Writer::start(set, Load::Light, LIGHT_INTERVAL));
    light.chain(bulk.into_iter().map(|set| Writer::start(set, Load::Bulk, bulk_interval))).collect()
}

fn wait_until_replaced(store: &impl Store, machine: usize, began: Instant) -> Result<()> {
    while !store.leading_machine().is_ok_and(|leading| leading != machine) {
        ensure!(began.elapsed() < REPLACED_WITHIN, "the sick machine still has the master");
        std::thread::sleep(BULK_INTERVAL);
    }
    Ok(())
}

fn sicken_and_destroy(
    store: &impl Store,
    patient: &Patient<'_>,
    sickness: Sickness,
    destruction: Destruction,
    writers: &[Writer],
) -> Result<Measured> {
    let light_writers = || writers.iter().filter(|writer| writer.load == Load::Light);
    let sick = std::thread::scope(|scope| {
        let ((begin, has_begun), (end, has_ended)) = (mpsc::channel(), mpsc::channel());
        let report_begin = move || begin.send(Instant::now()).unwrap_or_default();
        let fault = scope.spawn(move || sickness.afflict(patient, report_begin, &has_ended));
        let sick = has_begun.recv().context("the fault has not begun").and_then(|began| {
            match destruction {
                Destruction::AfterMeasuring => std::thread::sleep(DESTROYED_AFTER),
                Destruction::WhenMasterIsReplaced => wait_until_replaced(store, patient.machine, began)?,
                Destruction::WhenWritesAreServed => light_writers()
                    .try_for_each(|writer| writer.wait_for_writes(20, began).map(drop))
                    .context("while the machine is sick")?,
            }
            let destroyed = Instant::now();
            // The cable goes first, so that the others do not even see the connections close. The nodes
            // never start again, so nothing on their disk is read again.
            patient.network.unplug(patient.machine)?;
            patient.signal(Signal::KILL)?;
            Ok(began..destroyed)
        });
        drop(end);
        fault.join().map_err(|_| anyhow!("the fault has panicked"))?.context("inject the fault")?;
        sick
    })?;
    let mut recovery = Duration::ZERO;
    let gone = Instant::now();
    for writer in light_writers() {
        let served = writer.wait_for_writes(1, gone).context("after the destruction")?;
        recovery = recovery.max(served - sick.end);
    }
    let window = sick.start + MEASURED_FROM..sick.end;
    let slow_share = light_writers().map(|writer| writer.slow_share(&window)).fold(0.0, f64::max);
    Ok(Measured { slow_share, recovery })
}
