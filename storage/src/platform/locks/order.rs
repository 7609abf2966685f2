//! Finds potential deadlocks even if the race that would trigger them does not occur. The idea comes from
//! Linux's lockdep.
//!
//! Locks that are created at the same place in the code and guard the same type form a *class*. When a thread
//! may wait for one lock while it holds another, an edge is added between the two classes. An edge that
//! closes a cycle causes a panic. Waits with a timeout also count, because callers retry them. Readers count
//! like writers, because a waiting writer blocks new readers.
//!
//! One process sees only its own edges. If `HOLDFAST_LOCK_ORDERS` names a folder, each edge is also recorded
//! as the name of an empty file in that folder. `.ci/run` looks for cycles in the edges of all tests
//! together.

use std::cell::Cell;
use std::panic::Location;
use std::path::Path;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU8};

/// The number of a class.
pub(super) type ClassId = u8;
const CLASSES_MAX: usize = 256;
/// The class has no number yet.
const UNKNOWN: ClassId = 0;
/// The class of the slot locks, their stripe locks and the multi-slot lock. `slots/set/held.rs` enforces the
/// order among these locks, so this module checks only their order relative to other locks.
pub(super) const SLOTS: ClassId = 1;
/// A pseudo-lock that represents the disk. File operations acquire it, and a thread that must not wait for
/// the disk holds it permanently. So if such a thread takes a lock that another thread holds during a file
/// operation, the check finds a cycle.
pub(super) const DISK: ClassId = 2;
const FIRST_NUMBERED: usize = 3;

/// Where a lock was made, and the name of the type that it guards.
type Origin = (&'static Location<'static>, &'static str);

/// The classes from [`FIRST_NUMBERED`] on. This lock is also held while an edge is added.
static ORIGINS: parking_lot::Mutex<Vec<Origin>> = parking_lot::Mutex::new(Vec::new());
/// `EDGES[a][b]`: a thread has held `a` while it took `b`.
static EDGES: [[AtomicBool; CLASSES_MAX]; CLASSES_MAX] =
    [const { [const { AtomicBool::new(false) }; CLASSES_MAX] }; CLASSES_MAX];

/// The locks that a thread holds.
struct HeldLocks {
    /// How many locks of each class the thread holds.
    counts: [Cell<u32>; CLASSES_MAX],
    /// A bit set of the classes of which the thread holds at least one lock.
    classes: [Cell<u64>; CLASSES_MAX / 64],
}

thread_local! {
    static HELD: HeldLocks = const {
        HeldLocks { counts: [const { Cell::new(0) }; _], classes: [const { Cell::new(0) }; _] }
    };
}

/// A lock's class. It gets its number at its first use, so that a lock can be a `static`.
#[derive(Debug)]
pub(super) struct Class {
    made_at: &'static Location<'static>,
    id: AtomicU8,
}

impl Class {
    #[track_caller]
    pub(super) const fn of_caller() -> Self {
        Self { made_at: Location::caller(), id: AtomicU8::new(UNKNOWN) }
    }

    pub(super) fn set(&self, id: ClassId) {
        self.id.store(id, Relaxed);
    }

    /// The number of this class, for a lock that guards a `T`.
    #[inline]
    pub(super) fn id<T>(&self) -> ClassId {
        match self.id.load(Relaxed) {
            UNKNOWN => self.look_up(std::any::type_name::<T>()),
            id => id,
        }
    }

    #[cold]
    fn look_up(&self, guarded: &'static str) -> ClassId {
        let (mut origins, origin) = (ORIGINS.lock(), (self.made_at, guarded));
        let index = origins.iter().position(|known| *known == origin).unwrap_or_else(|| {
            origins.push(origin);
            origins.len() - 1
        });
        let id = ClassId::try_from(FIRST_NUMBERED + index).expect("too many classes of locks: widen ClassId");
        self.set(id);
        id
    }
}

/// While this exists, its thread counts as holding a lock of the class.
#[derive(Debug)]
pub(super) struct Holding(ClassId);

impl Holding {
    pub(super) fn begin(class: ClassId) -> Self {
        let index = usize::from(class);
        HELD.with(|held| {
            held.counts[index].update(|count| count + 1);
            held.classes[index / 64].update(|bits| bits | 1 << (index % 64));
        });
        Self(class)
    }
}

impl Drop for Holding {
    fn drop(&mut self) {
        let index = usize::from(self.0);
        HELD.with(|held| {
            held.counts[index].update(|count| count - 1);
            if held.counts[index].get() == 0 {
                held.classes[index / 64].update(|bits| bits & !(1 << (index % 64)));
            }
        });
    }
}

/// Records that this thread may now wait for a lock of `class`. If `may_nest` is set, the thread is allowed
/// to hold another lock of the same class already.
///
/// # Panics
/// When the wait could deadlock with a lock order that any thread has used before.
#[track_caller]
pub(super) fn may_wait_for(class: ClassId, may_nest: bool) {
    let wanted = usize::from(class);
    for word in 0..CLASSES_MAX / 64 {
        let mut bits = HELD.with(|held| held.classes[word].get());
        while bits != 0 {
            let held = word * 64 + bits.trailing_zeros() as usize;
            bits &= bits - 1;
            let is_allowed = held == wanted && (may_nest || class == SLOTS);
            if !is_allowed && !EDGES[held][wanted].load(Relaxed) {
                add_edge(held, wanted);
            }
        }
    }
}

#[cold]
#[track_caller]
fn add_edge(held: usize, wanted: usize) {
    let origins = ORIGINS.lock();
    let name = |class: usize| match class as ClassId {
        SLOTS => "slots".into(),
        DISK => "disk".into(),
        _ => name(origins[class - FIRST_NUMBERED]),
    };
    let cycle =
        path(wanted, held, &mut [false; CLASSES_MAX]).map(|path| Vec::from_iter(path.into_iter().map(name)));
    EDGES[held][wanted].store(cycle.is_none(), Relaxed);
    let held = name(held);
    let wanted = name(wanted);
    // The handler of a panic takes locks, too.
    drop(origins);
    if let Some(cycle) = cycle {
        let has_disk = cycle.iter().any(|class| class == "disk");
        let what = if has_disk { "a slow disk can stop the bus" } else { "possible deadlock" };
        let cycle = cycle.join(", then ");
        panic!("{what}: this thread holds {held} and takes {wanted}. The order so far was {cycle}");
    }
    if let Some(folder) = std::env::var_os("HOLDFAST_LOCK_ORDERS") {
        let file = Path::new(&folder).join(format!("{held} {wanted}").replace('/', "."));
        // Some tests leave a node without free file descriptors, so a failure to write this file must not end
        // the process.
        if !file.exists()
            && let Err(error) = std::fs::write(&file, [])
        {
            eprintln!("{} cannot be written: {error}", file.display());
        }
    }
}

/// A class as one word, such as `server/src/client/clients.rs:492(Vec<u8>)`.
fn name((made_at, guarded): Origin) -> String {
    let parts = guarded.split_inclusive(['<', ',', '(', '[']).filter_map(|part| part.rsplit("::").next());
    let short: String = parts.flat_map(str::chars).filter(|letter| *letter != ' ').take(48).collect();
    let file = made_at.file().rsplit("/library/").next().unwrap_or_default();
    format!("{file}:{}({short})", made_at.line())
}

/// The classes on a path along the edges from `from` to `to`, including both ends.
fn path(from: usize, to: usize, visited: &mut [bool; CLASSES_MAX]) -> Option<Vec<usize>> {
    if from == to {
        return Some(vec![to]);
    }
    if std::mem::replace(&mut visited[from], true) {
        return None;
    }
    let mut next = (0..CLASSES_MAX).filter(|next| EDGES[from][*next].load(Relaxed));
    let mut rest = next.find_map(|next| path(next, to, visited))?;
    rest.insert(0, from);
    Some(rest)
}
