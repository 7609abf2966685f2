//! A worker's Lua state. Scripts of all clients run in it, one after the other. So a script must not change
//! the state that the next script finds. A script therefore sees the shared tables only through read-only
//! tables (`prelude.lua`).

use std::cell::{Cell, RefCell};
use std::collections::HashMap;
use std::rc::Rc;
use std::sync::Arc;

use foldhash::fast::RandomState;
use holdfast_commands::context::CommandResult;
use holdfast_lua::end_check::{self, Refused};
use holdfast_lua::errors::{
    FUNCTION, SCRIPT, as_raised, check_caught, error_for_script, message, own_text, raised_text,
};
use holdfast_lua::function_libraries::{Library, ScriptFlags, is_valid_name, without_shebang};
use holdfast_lua::libraries::{self, JsonSettings};
use holdfast_lua::scripts::{RunningScript, Scripts, Sha};
use holdfast_lua::{coroutines, interrupt, memory, numbers, values};
use holdfast_protocol::command_table::errors::CommandError;
use holdfast_protocol::resp::Protocol;
use mlua::chunk::ChunkMode;
use mlua::{Error, Function, Lua, LuaOptions, MultiValue, StdLib, Table, Value};

use super::lua_calls::{self, Ended, KeptFunction};
use super::random;
use super::redis_call::RedisCalls;
use crate::node::Node;

/// A Lua state that still uses more than this many bytes after a script is replaced by a new state.
const KEPT_BYTES_MAX: usize = 64 << 20;
/// Longest line that a script can log, in bytes, as in Redis.
const LOG_BYTES_MAX: usize = 1024;
/// Maximum number of scripts, and of libraries, that one Lua state keeps compiled. Above this number, the
/// state is replaced by a new one.
const COMPILED_MAX: usize = 1000;
/// EVAL scripts longer than this are not cached by their text, so their SHA1 is computed on every call.
const KNOWN_TEXT_BYTES_MAX: usize = 16 << 10;

thread_local! {
    static VM: RefCell<Option<Vm>> = const { RefCell::new(None) };
}

/// Runs `work` with this worker's Lua state, which is created when it is first needed.
///
/// # Errors
/// When there is no memory for a Lua state, and when `work` fails.
pub fn with<R>(node: &Node, work: impl FnOnce(&mut Vm) -> CommandResult<R>) -> CommandResult<R> {
    VM.with_borrow_mut(|slot| {
        let vm = match slot {
            Some(vm) => vm,
            None => slot.insert(
                Vm::new(&node.config.snapshot().announced_version).map_err(|error| own_text(&error))?,
            ),
        };
        let result = work(vm);
        libraries::free_large_buffer();
        if vm.is_spent() {
            *slot = None;
            memory::watch(None);
        }
        result
    })
}

/// A Lua state that is ready to run scripts.
pub struct Vm {
    lua: Lua,
    run: KeptFunction,
    run_function: KeptFunction,
    load_library: Function,
    scripts: HashMap<Sha, KeptFunction>,
    /// The SHA1s of EVAL scripts, by script text. A lookup is faster than computing the SHA1.
    evaluated: HashMap<Box<[u8]>, Evaluated, RandomState>,
    /// The functions of the libraries that were loaded here, by library and name.
    libraries: HashMap<Sha, HashMap<String, KeptFunction>>,
    /// The settings that the running script has chosen for cjson.
    json_settings: Rc<Cell<JsonSettings>>,
}

struct Evaluated {
    sha: Sha,
    /// The generation of the node's `Scripts` when this script was added. While the generation is unchanged,
    /// `Scripts` still contains the script.
    generation: u64,
}

impl Vm {
    fn new(version: &str) -> mlua::Result<Self> {
        let libraries = StdLib::STRING | StdLib::TABLE | StdLib::MATH | StdLib::OS;
        let lua = Lua::new_with(
            libraries,
            // A panic ends the process, so mlua need not catch panics. mlua then leaves Lua's own `pcall` in
            // place, which limits how deeply calls are nested.
            LuaOptions::new().catch_rust_panics(false),
        )?;
        let json_settings = Rc::default();
        let host = host(&lua, &json_settings, version)?;
        let prelude = lua.load(include_str!("prelude.lua")).set_name("@holdfast");
        let (run, run_function, load_library) = prelude.call(host)?;
        memory::watch(Some(&lua));
        interrupt::check_scripts(&lua)?;
        let run = KeptFunction::new(&lua, run)?;
        let run_function = KeptFunction::new(&lua, run_function)?;
        let scripts = HashMap::new();
        let evaluated = HashMap::default();
        let libraries = HashMap::new();
        Ok(Self { lua, run, run_function, load_library, scripts, evaluated, libraries, json_settings })
    }

    /// Whether scripts have left so much in this state that a new state has to replace it.
    fn is_spent(&self) -> bool {
        !memory::end_work(&self.lua).is_ok_and(|bytes| bytes <= KEPT_BYTES_MAX)
            || self.scripts.len().max(self.libraries.len()) >= COMPILED_MAX
    }

    /// Returns the SHA1 of an EVAL script, and makes sure that `scripts` contains the script.
    pub fn name_of(&mut self, scripts: &Scripts, text: &[u8]) -> Sha {
        let generation = scripts.generation();
        if let Some(known) = self.evaluated.get(text).filter(|known| known.generation == generation) {
            return known.sha;
        }
        let sha = Sha::of(text);
        scripts.keep_evaluated(sha, text);
        // Simulated nodes share this Lua state, but each of them has its own `scripts`.
        if text.len() > KNOWN_TEXT_BYTES_MAX || cfg!(feature = "simulation") {
            return sha;
        }
        if self.evaluated.len() >= COMPILED_MAX {
            self.evaluated.clear();
        }
        self.evaluated.insert(text.into(), Evaluated { sha, generation });
        sha
    }

    /// Compiles a script, or returns it as compiled before.
    ///
    /// # Errors
    /// When the text does not compile.
    pub fn compile(&mut self, sha: &Sha, text: &[u8]) -> CommandResult<KeptFunction> {
        if let Some(&function) = self.scripts.get(sha) {
            return Ok(function);
        }
        let refused = |why: String| {
            CommandError::Text(format!("ERR Error compiling script (new function): {why}").into())
        };
        let chunk = self.lua.load(without_shebang(text)).set_name(SCRIPT).set_mode(ChunkMode::Text);
        let function = chunk.into_function().and_then(|function| KeptFunction::new(&self.lua, function));
        let function = function.map_err(|error| refused(message(&error)))?;
        self.scripts.insert(*sha, function);
        Ok(function)
    }

    /// Runs a script and writes its reply.
    ///
    /// # Errors
    /// The error that the script raised or returned, and when its text does not compile.
    pub fn run(
        &mut self,
        sha: &Sha,
        text: &[u8],
        (keys, arguments): (&[&[u8]], &[&[u8]]),
        calls: RedisCalls<'_, '_, '_>,
    ) -> CommandResult {
        let script = self.compile(sha, text)?;
        let result = self.call((self.run, script), keys, arguments, calls)?;
        result.map_err(|raised| raised_text(&raised, &sha.to_string(), SCRIPT)).flatten()
    }

    /// Returns a function of a library. Runs the library's text first if this Lua state has not loaded it
    /// yet.
    ///
    /// # Errors
    /// When the library cannot be loaded or has no such function.
    pub fn function(
        &mut self,
        name: &str,
        library: &Library,
        running: &Arc<RunningScript>,
    ) -> CommandResult<KeptFunction> {
        if !self.libraries.contains_key(&library.sha) {
            let functions = self.load(&library.code, running)?.into_iter().map(|one| {
                let function =
                    KeptFunction::new(&self.lua, one.function).map_err(|error| own_text(&error))?;
                Ok((one.name, function))
            });
            let functions = functions.collect::<CommandResult<_>>()?;
            self.libraries.insert(library.sha, functions);
        }
        let found = self.libraries.get(&library.sha).and_then(|functions| functions.get(name));
        found.copied().ok_or(CommandError::Text("ERR Function not found".into()))
    }

    /// Runs a function of a library and writes its reply.
    ///
    /// # Errors
    /// The error that the function raised or returned, and when its library cannot be loaded.
    pub fn run_function(
        &mut self,
        name: &str,
        library: &Library,
        (keys, arguments): (&[&[u8]], &[&[u8]]),
        calls: RedisCalls<'_, '_, '_>,
    ) -> CommandResult {
        let function = self.function(name, library, calls.running)?;
        let result = self.call((self.run_function, function), keys, arguments, calls)?;
        result.map_err(|raised| raised_text(&raised, name, FUNCTION)).flatten()
    }

    /// Runs a library's text and returns the functions that it registers.
    ///
    /// # Errors
    /// When the text does not compile, fails, or takes too long.
    pub fn load(&self, code: &[u8], running: &Arc<RunningScript>) -> CommandResult<Vec<Registered>> {
        let refused = |why: String| CommandError::Text(format!("ERR Error compiling function: {why}").into());
        let chunk = self.lua.load(without_shebang(code)).set_name(FUNCTION).set_mode(ChunkMode::Text);
        let library = chunk.into_function().map_err(|error| refused(message(&error)))?;
        let registered = RefCell::new(Vec::new());
        let load = || {
            self.lua.scope(|scope| {
                let register = scope.create_function(|_, args: MultiValue| {
                    let function =
                        Registered::read(args).map_err(|text| Error::external(Refused(text.into())))?;
                    registered.borrow_mut().push(function);
                    Ok(())
                })?;
                lua_calls::load(&self.lua, (self.load_library.clone(), library, register))
            })
        };
        let (is_done, problem) = end_check::with(running, load).map_err(|error| own_text(&error))?;
        if !is_done {
            let problem = error_for_script(&self.lua, problem, true).map_err(|error| own_text(&error))?;
            let text =
                problem.as_table().and_then(|table| table.raw_get::<String>("err").ok()).unwrap_or_default();
            return Err(CommandError::Text(format!("ERR Error registering functions: {text}").into()));
        }
        Ok(registered.into_inner())
    }

    /// Runs a script and writes its reply. The inner error is the table that describes an error which the
    /// script raised.
    fn call(
        &self,
        functions: (KeptFunction, KeptFunction),
        keys: &[&[u8]],
        arguments: &[&[u8]],
        mut calls: RedisCalls<'_, '_, '_>,
    ) -> CommandResult<Result<CommandResult, Table>> {
        self.json_settings.take();
        calls.limit_memory();
        let running = calls.running;
        let run = || lua_calls::run(&self.lua, functions, keys, arguments);
        let ended = end_check::with(running, || lua_calls::with_calls(&mut calls, run));
        let raised = match ended.map_err(|error| own_text(&error))? {
            Ended::Replied => return Ok(Ok(Ok(()))),
            Ended::Returned(value) => {
                return Ok(Ok(values::reply(&value, calls.protocol, running, calls.reply)));
            }
            Ended::Raised(error) => error,
        };
        // An error for lack of memory has not passed through `on_error`.
        let raised = error_for_script(&self.lua, raised, true).map_err(|error| own_text(&error))?;
        let empty = || self.lua.create_table().map_err(|error| own_text(&error));
        Ok(Err(raised.as_table().cloned().map_or_else(empty, Ok)?))
    }
}

/// A function that a library has registered.
pub struct Registered {
    /// The name that FCALL uses.
    pub name: String,
    /// The description for FUNCTION LIST.
    pub description: Option<String>,
    /// See [`ScriptFlags`].
    pub flags: ScriptFlags,
    function: Function,
}

impl Registered {
    /// Reads the arguments of `redis.register_function`: a name and a function, or a table with named
    /// arguments.
    fn read(args: MultiValue) -> Result<Self, &'static str> {
        // As everywhere in Lua, a number is accepted as a string.
        let is_text =
            |value: &Value| matches!(value, Value::String(_) | Value::Integer(_) | Value::Number(_));
        let text = |value: &Value| value.to_string().ok().filter(|_| is_text(value));
        match &*args.into_vec() {
            [name, function] => {
                let name =
                    text(name).ok_or("ERR first argument to redis.register_function must be a string")?;
                let function = function.as_function();
                let function =
                    function.ok_or("ERR second argument to redis.register_function must be a function")?;
                Self::checked(Some(name), None, ScriptFlags::default(), Some(function.clone()))
            }
            [Value::Table(named)] => {
                let mut name = None;
                let mut description = None;
                let mut flags = ScriptFlags::default();
                let mut function = None;
                for pair in named.pairs::<Value, Value>() {
                    let Ok((key, value)) = pair else {
                        return Err("ERR unknown argument given to redis.register_function");
                    };
                    let key = text(&key)
                        .ok_or("ERR named argument key given to redis.register_function is not a string")?;
                    match key.to_ascii_lowercase().as_str() {
                        "function_name" => {
                            let given = text(&value);
                            name = Some(given.ok_or(
                                "ERR function_name argument given to redis.register_function must be a string",
                            )?);
                        }
                        "description" => {
                            let given = text(&value);
                            description = Some(given.ok_or(
                                "ERR description argument given to redis.register_function must be a string",
                            )?);
                        }
                        "callback" => {
                            let given = value.as_function().cloned();
                            function = Some(given.ok_or(
                                "ERR callback argument given to redis.register_function must be a function",
                            )?);
                        }
                        "flags" => {
                            let Value::Table(names) = value else {
                                return Err(
                                    "ERR flags argument to redis.register_function must be a table representing function flags",
                                );
                            };
                            for name in names.sequence_values::<Value>() {
                                let name = name.ok().as_ref().and_then(text).unwrap_or_default();
                                flags.add(&name.to_ascii_lowercase()).ok_or("ERR unknown flag given")?;
                            }
                        }
                        _ => return Err("ERR unknown argument given to redis.register_function"),
                    }
                }
                Self::checked(name, description, flags, function)
            }
            [_] => Err(
                "ERR calling redis.register_function with a single argument is only applicable to Lua table (representing named arguments).",
            ),
            _ => Err("ERR wrong number of arguments to redis.register_function"),
        }
    }

    fn checked(
        name: Option<String>,
        description: Option<String>,
        flags: ScriptFlags,
        function: Option<Function>,
    ) -> Result<Self, &'static str> {
        let name = name.ok_or("ERR redis.register_function must get a function name argument")?;
        let function = function.ok_or("ERR redis.register_function must get a callback argument")?;
        if !is_valid_name(&name) {
            return Err(
                "ERR Library names can only contain letters, numbers, or underscores(_) and must be at least one character long",
            );
        }
        Ok(Self { name, description, flags, function })
    }
}

/// The table `host` for `prelude.lua`, with everything that the prelude needs from Rust.
fn host(lua: &Lua, json_settings: &Rc<Cell<JsonSettings>>, version: &str) -> mlua::Result<Table> {
    let host = lua.create_table()?;
    let refuse = |text: &str| Error::external(Refused(text.to_owned()));
    host.raw_set("version", version)?;
    host.raw_set("version_number", version_number(version))?;
    // Every error that a `pcall` of the script has caught passes through here. When the script must end, this
    // raises an error again, so that no `pcall` stops it.
    let caught = |lua: &Lua, error| check_caught(&error).and_then(|()| error_for_script(lua, error, false));
    host.raw_set("error_for_script", lua.create_function(caught)?)?;
    let ended = |lua: &Lua, error| check_caught(&error).and_then(|()| as_raised(lua, error));
    coroutines::prepare(lua, lua.create_function(ended)?)?;
    host.raw_set("on_error", lua.create_function(|lua, error| error_for_script(lua, error, true))?)?;
    // Lets functions that run for a long time without executing an instruction of the script check whether
    // the script must end.
    let check_end = lua.create_function(|_, (): ()| end_check::check())?;
    lua.set_named_registry_value(holdfast_lua::CHECK_END, &check_end)?;
    host.raw_set("check_end", check_end)?;
    lua_calls::add_to(lua, &host)?;
    random::add_to(lua, &host)?;
    let setresp = move |lua: &Lua, args: MultiValue| {
        let protocol = match whole_number(lua, only_argument("setresp", args)?)? {
            Some(2) => Protocol::Resp2,
            Some(3) => Protocol::Resp3,
            _ => return Err(refuse("ERR RESP version must be 2 or 3.")),
        };
        lua_calls::of_running_script(|calls| calls.protocol = protocol)
            .ok_or_else(|| refuse("ERR redis.setresp can only be used while a script runs"))
    };
    host.raw_set("setresp", lua.create_function(setresp)?)?;
    let acl_check_cmd = move |lua: &Lua, args: MultiValue| {
        let text = |word| match word {
            Value::String(text) => Ok(text),
            Value::Integer(number) => lua.create_string(&*numbers::argument(number as f64)),
            Value::Number(number) => lua.create_string(&*numbers::argument(number)),
            _ => Err(refuse("ERR Lua redis lib command arguments must be strings or integers")),
        };
        let args = args.into_iter().map(text).collect::<mlua::Result<Vec<_>>>()?;
        let args: Vec<_> = args.iter().map(|word| word.as_bytes()).collect();
        let args: Vec<&[u8]> = args.iter().map(|word| &**word).collect();
        let is_allowed = lua_calls::of_running_script(|calls| calls.is_allowed(&args));
        is_allowed
            .unwrap_or(Err("ERR redis.acl_check_cmd can only be used while a script runs"))
            .map_err(refuse)
    };
    host.raw_set("acl_check_cmd", lua.create_function(acl_check_cmd)?)?;
    // Every change is logged and replicated, whatever a script chooses here.
    let set_repl = move |lua: &Lua, args: MultiValue| {
        let flags = whole_number(lua, only_argument("set_repl", args)?)?.unwrap_or_default();
        if (0..=3).contains(&flags) {
            Ok(())
        } else {
            Err(refuse("ERR Invalid replication flags. Use REPL_AOF, REPL_REPLICA, REPL_ALL or REPL_NONE."))
        }
    };
    host.raw_set("set_repl", lua.create_function(set_repl)?)?;
    let sha1hex = move |lua: &Lua, args: MultiValue| {
        let Ok([word]) = <[Value; 1]>::try_from(args.into_vec()) else {
            return Err(refuse("ERR wrong number of arguments"));
        };
        let sha = lua.coerce_string(word)?.map_or_else(|| Sha::of(b""), |text| Sha::of(&text.as_bytes()));
        Ok(sha.to_string())
    };
    host.raw_set("sha1hex", lua.create_function(sha1hex)?)?;
    let log = move |lua: &Lua, mut args: MultiValue| {
        let Some(level) = args.pop_front().filter(|_| !args.is_empty()) else {
            return Err(refuse("ERR redis.log() requires two arguments or more."));
        };
        let level = whole_number(lua, level)?;
        let level = level.ok_or_else(|| refuse("ERR First argument must be a number (log level)."))?;
        let text = log_line(lua, args)?;
        match level {
            0 => tracing::debug!(script = text),
            1 | 2 => tracing::info!(script = text),
            3 => tracing::warn!(script = text),
            _ => return Err(refuse("ERR Invalid log level.")),
        }
        Ok(())
    };
    host.raw_set("log", lua.create_function(log)?)?;
    let only_at_load = move |_: &Lua, _: MultiValue| -> mlua::Result<()> {
        Err(refuse("ERR redis.register_function can only be called on FUNCTION LOAD command"))
    };
    host.raw_set("only_at_load", lua.create_function(only_at_load)?)?;
    let kilobytes = |lua: &Lua, (): ()| Ok(lua.used_memory() as f64 / 1024.0);
    host.raw_set("kilobytes", lua.create_function(kilobytes)?)?;
    libraries::add_to(lua, &host, json_settings)?;
    Ok(host)
}

/// Returns the argument of a `redis.*` function that takes exactly one argument.
fn only_argument(function: &str, args: MultiValue) -> mlua::Result<Value> {
    let refusal = |_| Error::external(Refused(format!("ERR redis.{function}() requires one argument.")));
    <[Value; 1]>::try_from(args.into_vec()).map(|[word]| word).map_err(refusal)
}

/// A number, or the text of one, without its fraction.
fn whole_number(lua: &Lua, value: Value) -> mlua::Result<Option<i64>> {
    Ok(lua.coerce_number(value)?.map(values::truncated))
}

/// Joins the strings and numbers for `redis.log`. It copies only what is logged, because a script can pass
/// the same huge string thousands of times.
fn log_line(lua: &Lua, args: MultiValue) -> mlua::Result<String> {
    let mut line = Vec::new();
    for word in args {
        let Some(text) = lua.coerce_string(word)? else { continue };
        let space = (!line.is_empty()).then_some(b' ');
        let text = text.as_bytes();
        line.extend(space.iter().chain(text.iter()).take(LOG_BYTES_MAX - line.len()));
    }
    Ok(String::from_utf8_lossy(&line).into_owned())
}

/// The version in the form of `redis.REDIS_VERSION_NUM`: 0x00MMmmpp.
fn version_number(version: &str) -> u32 {
    version.split('.').filter_map(|part| part.parse::<u32>().ok()).fold(0, |sum, part| sum << 8 | part)
}
