-- The tables that scripts see. All clients' scripts share them, so no script may change them. Returns the functions that run scripts.
local host = ...
local error, pairs, select, tostring, type, unpack = error, pairs, select, tostring, type, unpack
local pcall, xpcall, rawget, rawset, setmetatable, setfenv = pcall, xpcall, rawget, rawset, setmetatable, setfenv
local loadstring, sub, find, concat = loadstring, string.sub, string.find, table.concat
-- `seal` is from server/lua/edits.rs.
local globals, seal = _G, seal

local function readonly(table)
    seal(table, true)
    return table
end

local redis = {
    LOG_DEBUG = 0, LOG_VERBOSE = 1, LOG_NOTICE = 2, LOG_WARNING = 3,
    REPL_NONE = 0, REPL_AOF = 1, REPL_SLAVE = 2, REPL_REPLICA = 2, REPL_ALL = 3,
    REDIS_VERSION = host.version, REDIS_VERSION_NUM = host.version_number,
    sha1hex = host.sha1hex, log = host.log, call = host.call, pcall = host.pcall, setresp = host.setresp,
    set_repl = host.set_repl, acl_check_cmd = host.acl_check_cmd,
}
local function field(name)
    return function(...)
        local text = ...
        if select("#", ...) ~= 1 or type(text) ~= "string" then
            return { err = "ERR wrong number or type of arguments" }
        end
        if name == "err" then
            text = sub(text, 1, 1) == "-" and sub(text, 2) or text
            -- An error without a code gets the code ERR.
            text = find(text, " ", 1, true) and text or "ERR " .. text
        end
        return { [name] = text }
    end
end
redis.error_reply, redis.status_reply = field("err"), field("ok")
function redis.replicate_commands()
    return true
end
function redis.breakpoint()
    return false
end
function redis.debug() end

-- Lua's functions in C check their arguments themselves (server/lua/edits.rs).
math.random, math.randomseed = host.random, host.randomseed
local tables = {}
for name, run in pairs(table) do
    tables[name] = run
end
function tables.concat(list, ...)
    if type(list) == "table" and #list > 1e4 then
        host.check_end()
    end
    return concat(list, ...)
end

-- These call a function as often as the list is long. A script is interrupted only while Lua's own code runs, so there
-- has to be some in each of these steps, in case it takes long.
local function interruptible(run)
    return host.is_in_c(run) and function(...)
        return run(...)
    end or run
end
for _, name in pairs({ "foreach", "foreachi" }) do
    local run = table[name]
    tables[name] = run and function(list, work)
        return run(list, interruptible(work))
    end
end
local sort = tables.sort
function tables.sort(list, order)
    return sort(list, interruptible(order))
end

local base = {
    assert = assert, error = error, getmetatable = getmetatable,
    gcinfo = host.kilobytes, ipairs = ipairs, next = next, pairs = pairs, rawequal = rawequal, rawget = rawget, rawset = rawset, select = select,
    setmetatable = setmetatable, tonumber = tonumber, tostring = tostring, type = type, unpack = unpack, _VERSION = _VERSION,
    string = readonly(string), table = readonly(tables), math = readonly(math), os = readonly({ clock = os.clock }),
    coroutine = readonly(coroutine),
    redis = readonly(redis), server = readonly(redis),
    cjson = readonly(host.cjson), cmsgpack = readonly(host.cmsgpack), struct = readonly(host.struct), bit = readonly(host.bit),
    _G = globals,
}
local function settled(is_done, ...)
    if is_done then
        return true, ...
    end
    return false, host.error_for_script((...))
end
function base.pcall(...)
    return settled(pcall(...))
end
-- The handler runs after the error has been caught, and not while Lua handles it. So a handler that never ends can be stopped.
local function handled(handler, is_done, ...)
    if is_done then
        return true, ...
    end
    local is_handled, result = base.pcall(handler, (...))
    if is_handled then
        return false, result
    end
    return false, "error in error handling"
end
function base.xpcall(work, handler)
    return handled(handler, base.pcall(work))
end
-- Compiled code could escape from the sandbox.
function base.loadstring(text, name)
    if type(text) ~= "string" or sub(text, 1, 1) == "\27" then
        return nil, "only the text of a chunk can be loaded"
    end
    local chunk, problem = loadstring(text, name)
    if chunk then
        return chunk
    end
    return nil, host.error_for_script(problem)
end
function base.load(reader, name)
    local pieces = {}
    for piece in reader do
        if piece == "" then
            break
        elseif type(piece) ~= "string" and type(piece) ~= "number" then
            return nil, "the reader has returned no string"
        end
        pieces[#pieces + 1] = piece
    end
    return base.loadstring(concat(pieces), name)
end
local nothing_else = readonly({
    __index = function(_, name)
        error("Script attempted to access nonexistent global variable '" .. tostring(name) .. "'", 2)
    end,
})

-- Scripts do not control the garbage collector.
function base.collectgarbage(what)
    return what == "count" and host.kilobytes() or 0
end
getmetatable("").__metatable = readonly({})
for name in pairs(globals) do
    globals[name] = nil
end
for name, value in base.pairs(base) do
    globals[name] = value
end
readonly(setmetatable(globals, nothing_else))

-- If this fails in the middle, no script runs before it has been called again.
local function set_arguments(keys, arguments)
    seal(globals, false)
    rawset(globals, "KEYS", keys)
    rawset(globals, "ARGV", arguments)
    seal(globals, true)
end
local on_error = host.on_error
local function run(script, keys, arguments)
    set_arguments(keys, arguments)
    return xpcall(script, on_error)
end
local function run_function(script, keys, arguments)
    set_arguments(nil, nil)
    return xpcall(function()
        return script(keys, arguments)
    end, on_error)
end

-- What a library's text sees while it registers its functions. As in Redis, there is nothing else.
local library_redis = {}
for _, name in pairs({
    "log", "LOG_DEBUG", "LOG_VERBOSE", "LOG_NOTICE", "LOG_WARNING", "REDIS_VERSION", "REDIS_VERSION_NUM",
}) do
    library_redis[name] = redis[name]
end
setmetatable(library_redis, nothing_else)
local library_base = setmetatable({ redis = library_redis, server = library_redis }, nothing_else)
-- The globals of all libraries: `library_base` while one is loaded, and those of scripts at other times.
local library_lookup = { __index = globals }
local library_globals = readonly(setmetatable({}, library_lookup))
local function set_register(register)
    seal(library_redis, false)
    rawset(library_redis, "register_function", register)
    seal(library_redis, true)
end
local function load_library(library, register)
    -- Those of the last script are another client's.
    set_arguments(nil, nil)
    set_register(register)
    setfenv(library, library_globals)
    library_lookup.__index = library_base
    local is_done, problem = xpcall(library, on_error)
    library_lookup.__index = globals
    set_register(host.only_at_load)
    return is_done, problem
end
return run, run_function, load_library
