//! The script cache, keyed by the SHA1 of each script's text, and the list of running scripts. The server
//! also keeps the scripts of SCRIPT LOAD in its log, and fills the cache from there.

use std::collections::{BTreeSet, HashMap, VecDeque};
use std::fmt;
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU8, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};

use holdfast_protocol::resp::Arguments;
use holdfast_storage::platform::clock;
use holdfast_storage::platform::locks::Mutex;
use ring::digest::{SHA1_FOR_LEGACY_USE_ONLY, digest};
use xxhash_rust::xxh3::xxh3_64;

use crate::platform::ThreadId;

/// Maximum number of scripts for which a node remembers whether they use several slots.
const SLOT_USES_MAX: usize = 10_000;

/// The error for a client whose script another client has killed.
const BY_USER: &str = "ERR Script killed by user with SCRIPT KILL.";
/// How many scripts from EVAL are kept for EVALSHA. Scripts from SCRIPT LOAD are never evicted.
const EVALUATED_KEPT: usize = 500;
/// Maximum total size of the scripts kept from EVAL, in bytes. The newest is kept even if it is larger.
const EVALUATED_BYTES_KEPT: usize = 32 << 20;

/// What a command does with scripts or functions.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ScriptCommand {
    /// Runs a script.
    Run {
        /// The script is named by the SHA1 of its text.
        by_sha: bool,
        /// The script must not write.
        read_only: bool,
    },
    /// FCALL: runs a function of a library.
    Call {
        /// The function must not write.
        read_only: bool,
    },
    /// SCRIPT: loads, lists, removes or kills scripts.
    Manage,
    /// FUNCTION: loads, lists or removes libraries, or kills functions.
    Functions,
}

impl ScriptCommand {
    /// Whether the command runs a script or a function.
    pub fn runs(self) -> bool {
        matches!(self, Self::Run { .. } | Self::Call { .. })
    }

    /// Whether the script or function that the command runs may write.
    pub fn may_write(self) -> bool {
        matches!(self, Self::Run { read_only: false, .. } | Self::Call { read_only: false })
    }
}

/// The SHA1 of a script's text, which is the script's name.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct Sha([u8; 20]);

impl Sha {
    /// The SHA1 of this text.
    pub fn of(text: &[u8]) -> Self {
        let mut bytes = [0; 20];
        bytes.copy_from_slice(digest(&SHA1_FOR_LEGACY_USE_ONLY, text).as_ref());
        Self(bytes)
    }

    /// Reads 40 hexadecimal digits; `None` for anything else.
    pub fn parse(text: &[u8]) -> Option<Self> {
        let digit = |byte: u8| char::from(byte).to_digit(16).map(|digit| digit as u8);
        let mut bytes = [0; 20];
        if text.len() != 2 * bytes.len() {
            return None;
        }
        for (byte, pair) in bytes.iter_mut().zip(text.as_chunks::<2>().0) {
            *byte = digit(pair[0])? << 4 | digit(pair[1])?;
        }
        Some(Self(bytes))
    }
}

impl fmt::Display for Sha {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.iter().try_for_each(|byte| write!(f, "{byte:02x}"))
    }
}

#[derive(Default)]
struct KnownScripts {
    texts: HashMap<Sha, Arc<[u8]>>,
    /// Scripts that came with EVAL, oldest first.
    evaluated: VecDeque<Sha>,
    /// The total size in bytes of the scripts that came with EVAL.
    evaluated_bytes: usize,
    /// See [`Scripts::is_first_overflow`].
    has_overflowed: bool,
}

/// What kind of code runs.
#[derive(Debug)]
pub enum CodeKind {
    /// EVAL and its relatives.
    Script,
    /// A function of a library, called by this request.
    Function(Vec<Box<[u8]>>),
    /// A library's text. It runs once, to register the library's functions.
    Library,
}

impl CodeKind {
    /// The kind for a function that `request` calls.
    pub fn function(request: Arguments<'_>) -> Self {
        Self::Function(request.iter().map(|&word| word.into()).collect())
    }
}

/// The kind of code that SCRIPT KILL or FUNCTION KILL ends.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum KillTarget {
    /// [`CodeKind::Script`], for SCRIPT KILL.
    Scripts,
    /// [`CodeKind::Function`], for FUNCTION KILL.
    Functions,
}

impl KillTarget {
    /// The command and its subcommand.
    pub fn words(self) -> [&'static [u8]; 2] {
        [if self == Self::Scripts { b"script" } else { b"function" }, b"kill"]
    }

    /// Returns the target if `input` consists of exactly one SCRIPT KILL or FUNCTION KILL request.
    pub fn of_input(input: &[u8]) -> Option<Self> {
        const FORMS: [(&[u8], KillTarget); 4] = [
            (b"*2\r\n$6\r\nscript\r\n$4\r\nkill\r\n", KillTarget::Scripts),
            (b"script kill\r\n", KillTarget::Scripts),
            (b"*2\r\n$8\r\nfunction\r\n$4\r\nkill\r\n", KillTarget::Functions),
            (b"function kill\r\n", KillTarget::Functions),
        ];
        FORMS.iter().find(|(form, _)| form.eq_ignore_ascii_case(input)).map(|(_, target)| *target)
    }
}

/// A limit on a script's processor time. Wall-clock time would end scripts when the machine stalls.
#[derive(Clone, Copy, Debug)]
pub struct TimeLimit {
    /// Milliseconds; 0: without limit.
    pub ms: u64,
    /// The maximum to which `ms` may be raised by the extra time that a script gets for the data it touches
    /// ([`RunningScript::set_earned_ms`]).
    pub ms_max: u64,
    /// The name of the setting that defines this limit. The error message names it.
    pub setting: &'static str,
}

/// A running script.
#[derive(Debug)]
pub struct RunningScript {
    thread: ThreadId,
    /// The id of the client that runs the script.
    client: Option<u64>,
    began_ms: u64,
    /// The time limits before and after the script's first write.
    limits: [TimeLimit; 2],
    /// See [`Self::set_earned_ms`].
    earned_ms: AtomicU64,
    /// The error with which a limit or a client has aborted the script.
    aborted: OnceLock<String>,
    stage: AtomicU8,
    kind: CodeKind,
    /// Whether a command that the script called is still running.
    is_in_command: AtomicBool,
    /// The script's processor time in ms when [`Scripts::is_stuck`] last found the script running a command.
    /// 0 means that this has never happened.
    seen_in_command_ms: AtomicU64,
    /// The thread's processor time in ms when the script was first counted in `long_running`. Reading the
    /// processor time costs a system call, so it is not read for short scripts.
    counted_from_ms: OnceLock<u64>,
    long_running: Arc<AtomicUsize>,
}

/// A script is long-running after this many ms. From then on a request that needs the script's locks is
/// retried later instead of blocking its worker.
pub const LONG_MS: u64 = 20;

/// The script has changed nothing yet.
const READS: u8 = 0;
/// The script has changed something.
const WRITES: u8 = 1;
/// The script needs a slot that is not available now, and will be rerun from the start.
const BEGINS_AGAIN: u8 = 2;

impl RunningScript {
    /// Called before the script changes something.
    pub fn begin_to_write(&self) {
        self.stage.fetch_max(WRITES, Ordering::Relaxed);
    }

    /// Sets the extra time by which the script's time limit is extended. A script earns this time by the
    /// amount of data that it reads and writes.
    pub fn set_earned_ms(&self, ms: u64) {
        self.earned_ms.store(ms, Ordering::Relaxed);
    }

    /// See [`Self::set_earned_ms`].
    pub fn earned_ms(&self) -> u64 {
        self.earned_ms.load(Ordering::Relaxed)
    }

    /// See [`TimeLimit::ms_max`].
    pub fn ms_max(&self) -> u64 {
        self.limit().ms_max
    }

    /// The time since the script began.
    pub fn ran_ms(&self) -> u64 {
        clock::monotonic_ms().saturating_sub(self.began_ms)
    }

    /// Whether a check has found that the script is long-running. Reads no clock.
    pub fn is_long(&self) -> bool {
        self.counted_from_ms.get().is_some()
    }

    /// Whether the script may have changed something.
    pub fn has_written(&self) -> bool {
        self.stage.load(Ordering::Relaxed) == WRITES
    }

    /// Ends the script, so that its request can be rolled back and run again.
    pub fn begin_again(&self) {
        self.stage.store(BEGINS_AGAIN, Ordering::Relaxed);
    }

    /// Whether the script's request has to be run again.
    pub fn begins_again(&self) -> bool {
        self.stage.load(Ordering::Relaxed) == BEGINS_AGAIN && self.aborted().is_none()
    }

    /// Runs a command that the script has called. The command's time does not make the script count as stuck
    /// ([`Scripts::is_stuck`]).
    pub fn run_command<R>(&self, command: impl FnOnce() -> R) -> R {
        self.is_in_command.store(true, Ordering::Relaxed);
        let result = command();
        self.is_in_command.store(false, Ordering::Relaxed);
        result
    }

    /// Ends the script with this error, which the script cannot catch. Its request must be rolled back.
    pub fn abort(&self, error: String) {
        self.aborted.get_or_init(|| error);
    }

    /// The error of [`Self::abort`].
    pub fn aborted(&self) -> Option<&str> {
        self.aborted.get().map(String::as_str)
    }

    /// Returns the error if the script must end now. Call it often, and only from the script's own thread: a
    /// script that has received this error counts as unfinished.
    pub fn must_end(&self) -> Option<String> {
        if self.is_late() && !self.begins_again() {
            let TimeLimit { ms, ms_max, setting } = self.limit();
            let all_ms = self.limit_ms();
            let limit = match all_ms - ms {
                0 => format!("{setting} ({ms} ms)"),
                _ if all_ms == ms_max => format!("script-time-max ({ms_max} ms)"),
                earned_ms => format!("{setting} ({ms} ms) plus {earned_ms} ms for the data that it touched"),
            };
            self.abort(match self.kind {
                CodeKind::Library => "ERR FUNCTION LOAD timeout".to_owned(),
                _ => format!("ERR the script ran for longer than {limit} and was ended"),
            });
        }
        self.why_ended().map(str::to_owned)
    }

    fn why_ended(&self) -> Option<&str> {
        self.aborted().or_else(|| {
            self.begins_again()
                .then_some("ERR the script was interrupted, and will be run again from its beginning")
        })
    }

    fn limit(&self) -> TimeLimit {
        self.limits[usize::from(self.has_written())]
    }

    /// The current time limit, including the extra time for the data that the script has touched. 0 means no
    /// limit.
    fn limit_ms(&self) -> u64 {
        match self.limit() {
            TimeLimit { ms: 0, .. } => 0,
            TimeLimit { ms, ms_max, .. } => ms.saturating_add(self.earned_ms()).min(ms_max).max(ms),
        }
    }

    /// Whether the script has used more processor time than it may.
    fn is_late(&self) -> bool {
        let ran_ms = self.ran_ms();
        if ran_ms <= LONG_MS {
            return false;
        }
        let from_ms = self.count_as_long_running();
        let limit_ms = self.limit_ms();
        limit_ms > 0 && ran_ms > limit_ms && self.thread.processor_ms().saturating_sub(from_ms) > limit_ms
    }

    /// Counts the script as long-running, once. Returns the thread's processor time at the first call, ms.
    fn count_as_long_running(&self) -> u64 {
        *self.counted_from_ms.get_or_init(|| {
            self.long_running.fetch_add(1, Ordering::Relaxed);
            self.thread.processor_ms()
        })
    }

    /// If a function is running, returns the request that called it, and for how long it has run, in ms.
    pub fn function(&self) -> Option<(&[Box<[u8]>], u64)> {
        let CodeKind::Function(request) = &self.kind else { return None };
        Some((request, self.ran_ms()))
    }
}

impl Drop for RunningScript {
    fn drop(&mut self) {
        if self.counted_from_ms.get().is_some() {
            self.long_running.fetch_sub(1, Ordering::Relaxed);
        }
    }
}

/// The node's scripts.
#[derive(Default)]
pub struct Scripts {
    known: Mutex<KnownScripts>,
    /// See [`Self::generation`].
    removals: AtomicU64,
    /// See [`Self::stored_version`].
    stored_version: AtomicU64,
    /// The number of the last logged SCRIPT FLUSH that has been applied to this cache.
    last_flush: AtomicI64,
    /// Scripts from EVAL that were removed because there were too many.
    pub evicted: AtomicU64,
    running: Mutex<Vec<Arc<RunningScript>>>,
    /// How many scripts have run for longer than [`LONG_MS`].
    long_running: Arc<AtomicUsize>,
    /// For each script, whether it uses keys of several slots. The map's key is the hash of the script's
    /// name; see [`Self::note_slots`].
    use_several_slots: Mutex<HashMap<u64, bool>>,
}

/// A running script. It counts as running until this is dropped.
pub struct RunningGuard<'s> {
    scripts: &'s Scripts,
    running: Arc<RunningScript>,
}

impl std::ops::Deref for RunningGuard<'_> {
    type Target = Arc<RunningScript>;

    fn deref(&self) -> &Arc<RunningScript> {
        &self.running
    }
}

impl Drop for RunningGuard<'_> {
    fn drop(&mut self) {
        self.scripts.running.lock().retain(|running| !Arc::ptr_eq(running, &self.running));
    }
}

impl Scripts {
    /// The text of a script; `None`: this node does not know it.
    pub fn get(&self, sha: &Sha) -> Option<Arc<[u8]>> {
        self.known.lock().texts.get(sha).cloned()
    }

    /// A counter that changes whenever scripts are removed. While it stays the same, a script that was added
    /// is still in the cache.
    pub fn generation(&self) -> u64 {
        self.removals.load(Ordering::Acquire)
    }

    /// Keeps a script that came with EVAL. The oldest ones are removed if there are too many.
    pub fn keep_evaluated(&self, sha: Sha, text: &[u8]) {
        let mut known = self.known.lock();
        if known.texts.contains_key(&sha) {
            return;
        }
        known.texts.insert(sha, text.into());
        known.evaluated.push_back(sha);
        known.evaluated_bytes += text.len();
        while known.evaluated.len() > EVALUATED_KEPT
            || known.evaluated_bytes > EVALUATED_BYTES_KEPT && known.evaluated.len() > 1
        {
            let Some(oldest) = known.evaluated.pop_front() else { return };
            let bytes = known.texts.remove(&oldest).map_or(0, |text| text.len());
            known.evaluated_bytes -= bytes;
            self.evicted.fetch_add(1, Ordering::Relaxed);
            self.removals.fetch_add(1, Ordering::Release);
        }
    }

    /// SCRIPT LOAD: keeps a script until SCRIPT FLUSH.
    pub fn keep_loaded(&self, sha: Sha, text: &[u8]) {
        let mut known = self.known.lock();
        known.texts.entry(sha).or_insert_with(|| text.into());
        if let Some(index) = known.evaluated.iter().position(|evaluated| *evaluated == sha) {
            known.evaluated.remove(index);
            known.evaluated_bytes -= text.len();
        }
    }

    /// All cached scripts: first the ones from SCRIPT LOAD, whose flag is `true`, then the ones from EVAL,
    /// oldest first.
    pub fn all(&self) -> Vec<(Sha, Arc<[u8]>, bool)> {
        let known = self.known.lock();
        let evaluated: BTreeSet<&Sha> = known.evaluated.iter().collect();
        let loaded: BTreeSet<&Sha> = known.texts.keys().filter(|sha| !evaluated.contains(sha)).collect();
        let all =
            loaded.into_iter().map(|sha| (sha, true)).chain(known.evaluated.iter().map(|sha| (sha, false)));
        all.filter_map(|(sha, is_loaded)| Some((*sha, known.texts.get(sha)?.clone(), is_loaded))).collect()
    }

    /// SCRIPT FLUSH: removes all scripts.
    pub fn flush(&self) {
        let mut known = self.known.lock();
        *known = KnownScripts::default();
        self.removals.fetch_add(1, Ordering::Release);
    }

    /// The version of the scripts in the log (those of SCRIPT LOAD) from which the cache was last updated.
    pub fn stored_version(&self) -> u64 {
        self.stored_version.load(Ordering::Acquire)
    }

    /// Sets [`Self::stored_version`].
    pub fn set_stored_version(&self, version: u64) {
        self.stored_version.store(version, Ordering::Release);
    }

    /// Removes all scripts, unless the SCRIPT FLUSH with this number has done that already.
    pub fn follow_flush(&self, number: i64) {
        if self.last_flush.swap(number, Ordering::Relaxed) != number {
            self.flush();
        }
    }

    /// Records that a loaded script could not be stored in the log, because the space for scripts is used up.
    /// Returns `true` if this is the first such case since the last SCRIPT FLUSH.
    pub fn is_first_overflow(&self) -> bool {
        !std::mem::replace(&mut self.known.lock().has_overflowed, true)
    }

    /// How many scripts are kept, and the bytes of their texts.
    pub fn size(&self) -> (usize, usize) {
        let known = self.known.lock();
        (known.texts.len(), known.texts.values().map(|text| text.len()).sum())
    }

    /// Whether the script of this request may use keys of several slots, in a cluster. True if the request
    /// declares no key, if the script has used several slots before, or if it runs for the first time.
    pub fn may_use_several_slots(&self, request: Arguments<'_>) -> bool {
        let is_known = || self.use_several_slots.lock().get(&xxh3_64(request[1])).copied();
        request[2] == b"0" || is_known().unwrap_or(true)
    }

    /// Notes whether a script uses keys of several slots. `name` identifies the script in requests: its text,
    /// its SHA1, or the name of a function.
    pub fn note_slots(&self, name: &[u8], are_several: bool) {
        let mut known = self.use_several_slots.lock();
        if known.len() >= SLOT_USES_MAX {
            known.clear();
        }
        *known.entry(xxh3_64(name)).or_default() |= are_several;
    }

    /// All running scripts.
    pub fn running(&self) -> Vec<Arc<RunningScript>> {
        self.running.lock().clone()
    }

    /// Whether any script is long-running. Workers then retry instead of blocking on the locks it holds.
    pub fn has_long_running(&self) -> bool {
        self.long_running.load(Ordering::Relaxed) > 0
    }

    /// Begins a script that may use `limit_ms` of processor time. 0 means no limit.
    pub fn begin(&self, limit_ms: u64, kind: CodeKind) -> RunningGuard<'_> {
        self.begin_with_limits([TimeLimit { ms: limit_ms, ms_max: 0, setting: "its limit" }; 2], kind, None)
    }

    /// Registers long work that is not a script but also keeps slots locked. [`Self::has_long_running`]
    /// returns `true` until the guard is dropped.
    pub fn begin_long_work(&self) -> RunningGuard<'_> {
        let running = self.begin(0, CodeKind::Library);
        running.count_as_long_running();
        running
    }

    /// Begins a script. `limits` apply before and after its first write, in that order.
    pub fn begin_with_limits(
        &self,
        limits: [TimeLimit; 2],
        kind: CodeKind,
        client: Option<u64>,
    ) -> RunningGuard<'_> {
        let running = Arc::new(RunningScript {
            thread: ThreadId::current(),
            began_ms: clock::monotonic_ms(),
            client,
            limits,
            earned_ms: AtomicU64::new(0),
            aborted: OnceLock::new(),
            stage: AtomicU8::new(READS),
            kind,
            is_in_command: AtomicBool::new(false),
            seen_in_command_ms: AtomicU64::new(0),
            counted_from_ms: OnceLock::new(),
            long_running: self.long_running.clone(),
        });
        self.running.lock().push(running.clone());
        RunningGuard { scripts: self, running }
    }

    /// Interrupts the scripts that must end. Most scripts notice by themselves, but one whose instructions
    /// are slow checks too rarely.
    pub fn interrupt_late(&self) {
        for running in &*self.running.lock() {
            if running.is_late() || running.why_ended().is_some() {
                running.thread.interrupt();
            }
        }
    }

    /// Whether any script is still running long after it should have ended. This can happen because a single
    /// call of a C function cannot be interrupted. Time that the script spends in Redis commands does not
    /// count. Call this once a second, and pass [`ThreadId::processor_ms`].
    pub fn is_stuck(&self, processor_ms: impl Fn(ThreadId) -> u64) -> bool {
        const MORE_MS: u64 = 30_000;
        let is_stuck = |running: &Arc<RunningScript>| {
            let Some(from_ms) = running.counted_from_ms.get() else { return false };
            let used_ms = processor_ms(running.thread).saturating_sub(*from_ms);
            let limit_ms = running.limit_ms();
            if running.is_in_command.load(Ordering::Relaxed) {
                running.seen_in_command_ms.store(used_ms, Ordering::Relaxed);
            }
            let since_ms = limit_ms.max(running.seen_in_command_ms.load(Ordering::Relaxed));
            limit_ms > 0 && used_ms.saturating_sub(since_ms) > MORE_MS
        };
        self.running.lock().iter().any(is_stuck)
    }

    /// How long the oldest running script has run at `now_ms` (monotonic clock), in ms; 0 if no script runs.
    pub fn longest_running_ms(&self, now_ms: u64) -> u64 {
        self.running.lock().iter().map(|running| now_ms.saturating_sub(running.began_ms)).max().unwrap_or(0)
    }

    /// Handles SCRIPT KILL or FUNCTION KILL from `client`, by aborting the other clients' long-running
    /// scripts of that kind. A short script that happens to be running on another worker is not aborted.
    ///
    /// # Errors
    /// Redis's error text if there is no script to kill.
    pub fn kill(&self, what: KillTarget, client: u64) -> Result<(), &'static str> {
        let mut result = Err("NOTBUSY No scripts in execution right now.");
        let all = self.running.lock();
        for running in all
            .iter()
            .filter(|script| script.client != Some(client) && (script.is_long() || script.ran_ms() > LONG_MS))
        {
            result = result.or(match (&running.kind, what) {
                // Loading a library need not be killed, because it ends by itself.
                (CodeKind::Library, _) => continue,
                (CodeKind::Function(_), KillTarget::Scripts) => {
                    Err("BUSY Redis is busy running a script. You can only call FUNCTION KILL or SHUTDOWN NOSAVE.")
                }
                (CodeKind::Script, KillTarget::Functions) => {
                    Err("BUSY Redis is busy running a script. You can only call SCRIPT KILL or SHUTDOWN NOSAVE.")
                }
                _ => {
                    running.abort(BY_USER.to_owned());
                    Ok(())
                }
            });
        }
        result
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_oldest_evaluated_scripts_are_removed_and_loaded_ones_stay() {
        let scripts = Scripts::default();
        let name = Sha::of(b"return 1");
        assert_eq!(name.to_string(), "e0e1f9fabfc9d4800c877a703b823ac0578ff8db");
        assert_eq!(Sha::parse(name.to_string().to_uppercase().as_bytes()), Some(name));
        scripts.keep_evaluated(name, b"return 1");
        scripts.keep_loaded(name, b"return 1");
        let first = Sha::of(b"0");
        for number in 0..=EVALUATED_KEPT {
            let text = number.to_string();
            scripts.keep_evaluated(Sha::of(text.as_bytes()), text.as_bytes());
        }
        assert!(scripts.get(&name).is_some() && scripts.get(&first).is_none());
        assert_eq!(scripts.size().0, EVALUATED_KEPT + 1);
    }

    #[test]
    fn evaluated_scripts_together_have_a_limited_length() {
        let scripts = Scripts::default();
        let keep = |number: u8| {
            let text = vec![number; EVALUATED_BYTES_KEPT / 4];
            scripts.keep_evaluated(Sha::of(&text), &text);
            assert!(scripts.get(&Sha::of(&text)).is_some());
            text
        };
        let loaded = keep(0);
        scripts.keep_loaded(Sha::of(&loaded), &loaded);
        (1..9).for_each(|number| drop(keep(number)));
        assert_eq!(scripts.size(), (5, EVALUATED_BYTES_KEPT / 4 * 5), "four, and the one that was loaded");
    }

    #[test]
    fn a_script_that_has_written_is_killed_but_not_by_the_pipeline_of_its_own_client() {
        let (scripts, limit) = (Scripts::default(), TimeLimit { ms: 0, ms_max: 0, setting: "" });
        let running = scripts.begin_with_limits([limit; 2], CodeKind::Script, Some(1));
        running.begin_to_write();
        running.count_as_long_running();
        assert!(scripts.kill(KillTarget::Scripts, 1).unwrap_err().starts_with("NOTBUSY"));
        scripts.kill(KillTarget::Scripts, 2).unwrap();
        running.begin_again();
        assert!(running.aborted() == Some(BY_USER) && !running.begins_again());
    }

    #[test]
    fn earned_time_raises_a_limit_up_to_its_maximum() {
        let scripts = Scripts::default();
        for (ms, ms_max, expected) in [(5, 120, 55), (5, 20, 20), (5, 0, 5), (0, 120, 0)] {
            let running =
                scripts.begin_with_limits([TimeLimit { ms, ms_max, setting: "" }; 2], CodeKind::Script, None);
            running.set_earned_ms(50);
            assert_eq!(running.limit_ms(), expected);
        }
    }

    #[test]
    fn a_script_is_not_stuck_because_its_command_takes_long() {
        let scripts = Scripts::default();
        let running = scripts.begin(1, CodeKind::Script);
        let from_ms = running.count_as_long_running();
        let after = |seconds: u64| move |_| from_ms + 1000 * seconds;
        running.run_command(|| assert!(!scripts.is_stuck(after(100))));
        // After the command the script gets a grace period to notice its timeout.
        assert!(!scripts.is_stuck(after(101)));
        assert!(scripts.is_stuck(after(200)));
    }

    #[test]
    fn only_a_scripts_own_processor_time_counts() {
        let scripts = Scripts::default();
        let running = scripts.begin(30, CodeKind::Script);
        for _ in 0..3 {
            std::thread::sleep(std::time::Duration::from_millis(40));
            assert_eq!(running.must_end(), None);
        }
        while running.must_end().is_none() {}
        assert!(running.aborted().is_some());
    }

    #[test]
    fn functions_and_scripts_are_killed_each_by_their_own_command() {
        let scripts = Scripts::default();
        let function = scripts.begin(0, CodeKind::function(&[b"fcall", b"f", b"0"]));
        let _loads = scripts.begin(0, CodeKind::Library);
        function.count_as_long_running();
        assert!(scripts.kill(KillTarget::Scripts, 1).unwrap_err().contains("FUNCTION KILL"));
        assert_eq!(function.must_end(), None);
        scripts.kill(KillTarget::Functions, 1).unwrap();
        assert!(function.must_end().is_some());
        drop(function);
        assert!(scripts.kill(KillTarget::Functions, 1).unwrap_err().starts_with("NOTBUSY"));
    }
}
