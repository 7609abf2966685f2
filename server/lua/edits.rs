//! Our changes to Lua's C sources. Each edit is located by an anchor, a short text that must occur exactly
//! once in the file, or the build fails. `src/lib.rs` describes the entries of Lua's registry that the edits
//! use.
//!
//! Argument checks belong here and not in `prelude.lua`, because the C code sees the exact integer that Lua
//! then uses.

use Change::{After, Before, Replace};

/// One change of one file.
pub struct Edit {
    pub file: &'static str,
    /// The text that marks the place.
    pub anchor: &'static str,
    pub change: Change,
}

/// New code, and where it goes in relation to the anchor.
#[derive(Clone, Copy)]
pub enum Change {
    Before(&'static str),
    After(&'static str),
    Replace(&'static str),
}

const fn edit(file: &'static str, anchor: &'static str, change: Change) -> Edit {
    Edit { file, anchor, change }
}

/// All edits, grouped by purpose.
#[rustfmt::skip]
pub const EDITS: &[Edit] = &[
    edit("lua.h", "#include \"luaconf.h\"", After(CALLBACKS)),
    edit("lauxlib.h", "#include \"lua.h\"", After(FOR_LIBRARIES)),

    // Running out of Lua memory counts as one of holdfast's own limits, because Redis does not limit Lua's
    // memory.
    edit("lmem.c", "luaD_throw(L, LUA_ERRMEM);", Replace("{ holdfast_note_own_limit(); luaD_throw(L, LUA_ERRMEM); }")),

    // Clamp arguments to the range of `int`. Stock Lua keeps the low 32 bits, which makes 2^31 negative.
    // Every library function that takes an `int` uses these two macros.
    edit("lauxlib.h", "(int)luaL_checkinteger", Replace("holdfast_check_int")),
    edit("lauxlib.h", "(int)luaL_optinteger", Replace("holdfast_optional_int")),

    // `unpack` counts its results without an overflow (CVE-2025-46817). It refuses an index outside the range
    // of `int`, because a clamped index would name a different element.
    edit("lbaselib.c", "if (i > e)", Before(r#"
        if (!holdfast_is_int(lua_tonumber(L, 2)) || !holdfast_is_int(lua_tonumber(L, 3))
                || (double)e - i >= LUAI_MAXCSTACK)
            return luaL_error(L, "too many results to unpack");"#)),

    // `string.rep` refuses a result that is too large up front, and does not repeat an empty string.
    edit("lstrlib.c", "while (n-- > 0)", Before(r#"
        if (l == 0 || n < 0) n = 0;
        if ((double)l * n > 5e8) return holdfast_refuse(L, "resulting string too large");
        holdfast_count_steps(L, l * n);"#)),

    // A sparse table with 30 elements can have the length 2^29, and `table.insert` and `table.remove` then
    // shift that many elements. So their loops count steps, which lets the script be interrupted. Inserting
    // at an index far below 1 would be just as slow, and is rejected.
    edit("ltablib.c", "if (pos > e)", Before(r#"
        if (pos < -1000000) holdfast_refuse(L, "bad argument #2 to 'insert' (position out of bounds)");"#)),
    edit("ltablib.c", "i > pos; i--) {", After("holdfast_count_steps(L, 1);")),
    edit("ltablib.c", "pos<e; pos++) {", After("holdfast_count_steps(L, 1);")),

    // Count steps here too, so that the script can be interrupted. One comparison of two long strings can
    // take seconds. Iterating over a few hundred keys can take as long, if the keys of the table collide.
    edit("ltablib.c", "lua_lessthan(L, a, b)", Replace(
        "(holdfast_count_steps(L, 1 + (lua_type(L, a) == LUA_TSTRING ? lua_objlen(L, a) : 0)), lua_lessthan(L, a, b))")),
    edit("ltablib.c", "if (lua_type(L, -1) == LUA_TNUMBER)", Before("holdfast_count_steps(L, 64);")),

    // For some patterns a search takes years. So each loop of the matcher counts its steps, which lets the
    // script be interrupted.
    edit("lstrlib.c", "  init:", After("holdfast_count_steps(ms->L, 1);")),
    edit("lstrlib.c", "(s+i)<ms->src_end", Before("(holdfast_count_steps(ms->L, 1), 1) &&")),
    edit("lstrlib.c", "(++s < ms->src_end) {", After("holdfast_count_steps(ms->L, 1);")),
    edit("lstrlib.c", "if ((size_t)(ms->src_end-s)", Before("holdfast_count_steps(ms->L, len);")),
    edit("lstrlib.c", "(ms->L, 3, &l);", After("holdfast_count_steps(ms->L, l);")),
    // The matcher recurses at most once per pattern character, so limiting the pattern's length limits its
    // stack use. The three edits cover find and match, gmatch, and gsub.
    edit("lstrlib.c", "    MatchState ms;", After("holdfast_check_pattern(L, p);")),
    edit("lstrlib.c", "const char *src;", After("holdfast_check_pattern(L, p);")),
    edit("lstrlib.c", "int max_s", Before("holdfast_check_pattern(L, p);")),
    // Lua's plain search takes O(n * m) time. The C library's `memmem` takes O(n + m).
    edit("lstrlib.c", "= lmemfind(", Replace("= memmem(")),

    // Count the conversion of a text to a number as work. Converting a long text is slow, and one call of a
    // function can convert thousands of texts.
    edit("lauxlib.c", "lua_Number d = lua_tonumber(L, narg);", After(
        "if (lua_type(L, narg) == LUA_TSTRING) holdfast_count_steps(L, lua_objlen(L, narg));")),

    // A table can be sealed, and is read-only then. The checks are in the four places where Lua changes a
    // table that exists already. `seal(table, is_sealed)` is for the prelude, which hides it from scripts.
    edit("lobject.h", "lu_byte lsizenode;", Before("lu_byte is_sealed;")),
    edit("ltable.c", "t->metatable = NULL;", After("t->is_sealed = 0;")),
    edit("ldebug.h", "#include \"lstate.h\"", After(r#"
#define holdfast_check_writable(L, table) \
    if ((table)->is_sealed) luaG_runerror(L, "Attempt to modify a readonly table");"#)),
    edit("lvm.c", "TValue *oldval =", Before("holdfast_check_writable(L, h)")),
    edit("lapi.c", "setobj2t(L, luaH_set(", Before("holdfast_check_writable(L, hvalue(t))")),
    edit("lapi.c", "setobj2t(L, luaH_setnum(", Before("holdfast_check_writable(L, hvalue(o))")),
    edit("lapi.c", "hvalue(obj)->metatable = mt;", Before("holdfast_check_writable(L, hvalue(obj))")),
    edit("lapi.c", "LUA_API void lua_rawset (", Before(r#"
        int holdfast_seal(lua_State *L) {
            if (lua_istable(L, 1)) hvalue(L->base)->is_sealed = lua_toboolean(L, 2);
            return 0;
        }"#)),
    edit("lbaselib.c", "static const luaL_Reg base_funcs", Before("int holdfast_seal(lua_State *L);")),
    edit("lbaselib.c", "{\"xpcall\", luaB_xpcall},", After("{\"seal\", holdfast_seal},")),

    // The server has to know which coroutine runs, in order to interrupt it. It also converts the errors of
    // coroutines.
    edit("lbaselib.c", "= lua_resume(", Replace("= holdfast_resume(L, ")),
    edit("lbaselib.c", "lua_xmove(co, L, 1);", After("holdfast_convert_error(L);")),

    // Parse every chunk as text. Lua does not verify bytecode, so crafted bytecode could write any memory.
    edit("ldo.c", "luaU_undump", Replace("luaY_parser")),

    // The name of a chunk stays on the stack while the chunk is parsed. Otherwise the garbage collector can
    // free it (CVE-2025-49844).
    edit("lparser.c", "lexstate.buff =", Before("setsvalue2s(L, L->top, luaS_new(L, name)); incr_top(L);")),
    edit("lparser.c", "close_func(&lexstate);", After("L->top--;")),

    // The Lua compiler aborts after one second of processor time. It needs its own limit because no hook can
    // interrupt it, and because its time is quadratic in the length of a condition and in the number of
    // constants with the same hash.
    edit("llex.h", "} LexState;", Before("unsigned int tokens; double deadline_seconds;")),
    edit("llex.c", "#include <string.h>", After("#include <time.h>")),
    edit("llex.c", "ls->L = L;", After("ls->tokens = 0; ls->deadline_seconds = 0;")),
    edit("llex.c", "luaX_next (LexState *ls) {", After(r#"
        if (++ls->tokens % 1024 == 0) {
            struct timespec now;
            clock_gettime(CLOCK_THREAD_CPUTIME_ID, &now);
            double seconds = now.tv_sec + now.tv_nsec / 1e9;
            if (ls->deadline_seconds == 0) ls->deadline_seconds = seconds + 1;
            if (seconds > ls->deadline_seconds) {
                holdfast_note_own_limit();
                luaX_lexerror(ls, "the text takes more than a second to compile", 0);
            }
        }"#)),

    // Lua compares each new string with all existing strings that have the same hash, and anybody can choose
    // strings that collide. So existing strings are looked up by a secret hash. Tables need a fixed hash,
    // because the hash determines the order of `pairs`. The fixed hash is computed when a string is first
    // used as a table key.
    edit("lobject.h", "lu_byte reserved;", After("lu_byte has_table_hash; unsigned int table_hash;")),
    edit("lstring.c", "ts->tsv.reserved = 0;", After("ts->tsv.has_table_hash = 0;")),
    edit("lstring.c", "cast(unsigned int, l)", Replace("holdfast_secret_hash(str, l)")),
    edit("lstring.c", "(l>>5)+1", Replace("l + 1")),
    edit("ltable.c", "#define hashpow2(t,n)", Before(TABLE_HASH)),
    edit("ltable.c", "(str)->tsv.hash", Replace("holdfast_table_hash(str)")),

    // When a table grows, Lua reinserts all its keys, and this cannot be interrupted. An attacker can choose
    // keys that collide only at the new size, so that the resize would take hours. So check for collisions
    // before the resize.
    edit("ltable.c", "static void resize (", Before(CHECK_COLLISIONS)),
    edit("ltable.c", "Node *nold = t->node;", Before("if (nhsize > 1 << 15) holdfast_check_collisions(L, t, nhsize);")),
];

/// The functions of `src/callbacks.rs`.
const CALLBACKS: &str = "
unsigned int holdfast_secret_hash(const char *bytes, size_t length);
void holdfast_note_own_limit(void);
";

/// Lua's string hash function, changed to hash all bytes instead of at most 31. Otherwise thousands of long
/// keys would collide, such as JSON texts that differ in only one number.
const TABLE_HASH: &str = "
static __attribute__((noinline)) unsigned int holdfast_set_table_hash(TString *text) {
    const unsigned char *first = (const unsigned char *)getstr(text), *byte = first + text->tsv.len;
    unsigned int hash = text->tsv.len;
    while (byte > first) hash ^= (hash << 5) + (hash >> 2) + *--byte;
    text->tsv.has_table_hash = 1;
    return text->tsv.table_hash = hash;
}

static inline unsigned int holdfast_table_hash(TString *text) {
    return text->tsv.has_table_hash ? text->tsv.table_hash : holdfast_set_table_hash(text);
}
";

/// Raises an error, before the table is changed, if a resize for `keys` keys could take more than 2^30 steps.
const CHECK_COLLISIONS: &str = r#"
static void holdfast_check_collisions(lua_State *L, const Table *table, int keys) {
    Table resized = *table;
    resized.lsizenode = ceillog2(keys);
    unsigned int *chains = luaM_newvector(L, sizenode(&resized), unsigned int), longest = 0;
    memset(chains, 0, sizenode(&resized) * sizeof *chains);
    for (Node *node = table->node; node < table->node + sizenode(table); node++) {
        if (ttisnil(gval(node))) continue;
        unsigned int length = ++chains[mainposition(&resized, key2tval(node)) - resized.node];
        if (length > longest) longest = length;
    }
    luaM_freearray(L, chains, sizenode(&resized), unsigned int);
    if ((double)longest * keys > 1 << 30) {
        holdfast_note_own_limit();
        luaG_runerror(L, "too many keys of a table have the same hash, a limit of holdfast");
    }
}
"#;

/// The functions that the edits of Lua's libraries call.
const FOR_LIBRARIES: &str = r#"
#include <string.h>

/* False for NaN. */
static inline int holdfast_is_int(lua_Number number) {
    return number > INT_MIN - 1.0 && number < INT_MAX + 1.0;
}

static inline int holdfast_nearest_int(lua_Number number) {
    return holdfast_is_int(number) ? (int)number : number > 0 ? INT_MAX : number < 0 ? INT_MIN : 0;
}

#define holdfast_check_int(L, index) holdfast_nearest_int(luaL_checknumber(L, index))
#define holdfast_optional_int(L, index, usual) holdfast_nearest_int(luaL_optnumber(L, index, usual))

LUALIB_API int (luaL_error) (lua_State *, const char *, ...);

/* Raises an error that Redis would not raise. */
#define holdfast_refuse(L, text) (holdfast_note_own_limit(), luaL_error(L, text))

/* Not inlined, so that the loops of the matcher stay small. */
static __attribute__((noinline, unused)) void holdfast_check_end(lua_State *L) {
    if (!lua_checkstack(L, 1)) luaL_error(L, "stack overflow");
    lua_getfield(L, LUA_REGISTRYINDEX, "holdfast.check_end");
    if (lua_isnil(L, -1)) lua_pop(L, 1); else lua_call(L, 0, 0);
}

/* Raises an error now and then, if the script must end. The count goes on from call to call, because a
   library function can call another one in a loop. */
static inline void holdfast_count_steps(lua_State *L, size_t steps) {
    static __thread size_t left __attribute__((tls_model("initial-exec")));
    if (steps < left) {
        left -= steps;
    } else {
        left = 16384;
        holdfast_check_end(L);
    }
}

static inline void holdfast_check_pattern(lua_State *L, const char *pattern) {
    if (strnlen(pattern, 2001) > 2000) holdfast_refuse(L, "malformed pattern (too complex)");
}

static inline int holdfast_resume(lua_State *L, lua_State *coroutine, int arguments) {
    lua_getfield(L, LUA_REGISTRYINDEX, "holdfast.resume");
    int (*resume)(lua_State *, int) = lua_touserdata(L, -1);
    lua_pop(L, 1);
    return (resume ? resume : lua_resume)(coroutine, arguments);
}

/* Replaces the error on top of the stack. */
static inline void holdfast_convert_error(lua_State *L) {
    lua_getfield(L, LUA_REGISTRYINDEX, "holdfast.coroutine_error");
    if (lua_isnil(L, -1)) {
        lua_pop(L, 1);
    } else {
        lua_insert(L, -2);
        lua_call(L, 1, 1);
    }
}
"#;
