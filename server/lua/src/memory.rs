//! Limits the memory of this thread's Lua state, and counts the memory of all Lua states.
//!
//! Lua 5.1 collects garbage only when its memory has doubled, and not when an allocation fails. A script
//! could then use only half of its limit, so this module triggers garbage collection near the limit.

use std::cell::RefCell;
use std::sync::atomic::{AtomicUsize, Ordering};

use holdfast_storage::platform::heap;
use mlua::{Lua, WeakLua};

/// The memory limit of one Lua state. It applies if the node has no `maxmemory`, and whenever no script is
/// running.
pub const BYTES_MAX: usize = 512 << 20;
/// Garbage collection is not triggered for fewer bytes of garbage than this. So up to this much garbage may
/// remain in a Lua state after a script.
const GARBAGE_BYTES: usize = 4 << 20;
/// If more memory than this was freed, it is returned to the operating system before the script or its
/// rollback allocates more.
const PURGED_BYTES: usize = 32 << 20;

/// Memory of the Lua states of all workers of this process, with [`Memory::outside_bytes`].
static TOTAL_BYTES: AtomicUsize = AtomicUsize::new(0);

thread_local! {
    static MEMORY: RefCell<Memory> = RefCell::default();
}

#[derive(Default)]
struct Memory {
    lua: Option<WeakLua>,
    /// See [`begin_script`].
    shared_bytes: Option<usize>,
    /// See [`set_outside_bytes`].
    outside_bytes: usize,
    /// This thread's part of [`TOTAL_BYTES`].
    counted_bytes: usize,
    /// The Lua state's size after the last collection, or its smallest size since then.
    live_bytes: usize,
}

impl Memory {
    /// Measures the memory that the Lua state uses, and sets the state's memory limit. Returns the usage and
    /// the limit.
    fn update(&mut self) -> (usize, usize) {
        let lua = self.lua.as_ref().and_then(WeakLua::try_upgrade);
        let used = lua.as_ref().map_or(0, Lua::used_memory);
        self.live_bytes = self.live_bytes.min(used);
        let own = used + self.outside_bytes;
        if self.counted_bytes.saturating_sub(own) > PURGED_BYTES {
            heap::purge();
        }
        // Do not update the shared total for small changes, so that threads rarely contend for it.
        if own.abs_diff(self.counted_bytes) >= 4096 {
            TOTAL_BYTES.fetch_add(own.wrapping_sub(self.counted_bytes), Ordering::Relaxed);
            self.counted_bytes = own;
        }
        let limit = self.shared_bytes.map_or(BYTES_MAX, |shared| {
            let of_others = total_bytes().saturating_sub(self.counted_bytes);
            // Use only three quarters, because the allocator adds up to a third of overhead. The minimum lets
            // a small script run even beside a script that takes all remaining memory.
            (shared.saturating_sub(of_others + self.outside_bytes) / 4 * 3).max(2 * GARBAGE_BYTES)
        });
        if let Some(lua) = lua {
            lua.set_memory_limit(limit).expect("the state uses mlua's allocator");
        }
        (used, limit)
    }
}

impl Drop for Memory {
    fn drop(&mut self) {
        TOTAL_BYTES.fetch_sub(self.counted_bytes, Ordering::Relaxed);
    }
}

/// Memory of all Lua states, bytes.
pub fn total_bytes() -> usize {
    TOTAL_BYTES.load(Ordering::Relaxed)
}

/// Sets the Lua state whose memory is counted and limited on this thread.
pub fn watch(lua: Option<&Lua>) {
    MEMORY.with_borrow_mut(|memory| {
        memory.lua = lua.map(Lua::weak);
        memory.update();
    });
}

/// Until [`end_work`] is called, this thread's script may use the part of `shared_bytes` that other Lua
/// states do not use.
pub fn begin_script(shared_bytes: usize) {
    MEMORY.with_borrow_mut(|memory| {
        memory.shared_bytes = Some(shared_bytes);
        memory.update();
    });
}

/// Notes how much memory the running script takes outside Lua: a command's reply, new data, messages.
pub fn set_outside_bytes(bytes: usize) {
    MEMORY.with_borrow_mut(|memory| {
        memory.outside_bytes = bytes;
        memory.update();
    });
}

/// The largest buffer that the running script may fill outside Lua; `None` without `maxmemory`. It is half of
/// the free memory, because a buffer is copied when it grows, and when Lua takes it.
pub fn buffer_bytes_max() -> Option<usize> {
    MEMORY.with_borrow(|memory| {
        Some((memory.shared_bytes?.saturating_sub(total_bytes()) / 2).max(GARBAGE_BYTES))
    })
}

/// Collects garbage when memory is getting short: when half of the memory that was free after the last
/// collection has been allocated again.
pub(crate) fn collect_if_short(lua: &Lua) -> mlua::Result<()> {
    collect_above(lua, |free_bytes| GARBAGE_BYTES.max(free_bytes / 2)).map(drop)
}

/// Call this after each use of the Lua state. Returns the state's size, which includes at most a little
/// garbage.
///
/// # Errors
/// When the collection fails.
pub fn end_work(lua: &Lua) -> mlua::Result<usize> {
    MEMORY.with_borrow_mut(|memory| (memory.shared_bytes, memory.outside_bytes) = (None, 0));
    // Reset the size of the live data. If garbage was collected during the script, that size includes the
    // script's own values, which are garbage now.
    if lua.used_memory() > BYTES_MAX / 16 {
        MEMORY.with_borrow_mut(|memory| memory.live_bytes = 0);
    }
    collect_above(lua, |_| GARBAGE_BYTES)
}

fn collect_above(lua: &Lua, growth_max: impl FnOnce(usize) -> usize) -> mlua::Result<usize> {
    let ((used, limit), live) = MEMORY.with_borrow_mut(|memory| (memory.update(), memory.live_bytes));
    if used - live <= growth_max(limit.saturating_sub(live)) {
        return Ok(used);
    }
    // Remove the memory limit during the collection, because the collector itself allocates memory when it
    // shrinks Lua's table of strings.
    lua.set_memory_limit(0)?;
    let collected = lua.gc_collect();
    let (used, _) = MEMORY.with_borrow_mut(|memory| {
        memory.live_bytes = usize::MAX;
        memory.update()
    });
    collected.map(|()| used)
}
