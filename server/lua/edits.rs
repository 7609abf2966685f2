//! Our changes to Lua's C sources. Each edit is located by an anchor, a short text that must occur exactly
//! once in the file, or the build fails. `src/lib.rs` describes the entries of Lua's registry that the edits
//! use.
//!
//! Argument checks belong here and not in `prelude.lua`, because the C code sees the exact integer that Lua
//! goes on to use.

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
    edit("lauxlib.h", "#include \"lua.h\"", After(FOR_LIBRARIES)),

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
        if ((double)l * n > 5e8) return luaL_error(L, "resulting string too large");
        holdfast_count_steps(L, l * n);"#)),

    // A sparse table with 30 elements can have the length 2^29, and `table.insert` and `table.remove` then
    // shift that many elements, so their loops count steps. Inserting at an index far below 1 would be as
    // slow, and is refused.
    edit("ltablib.c", "if (pos > e)", Before(r#"luaL_argcheck(L, pos >= -1000000, 2, "position out of bounds");"#)),
    edit("ltablib.c", "i > pos; i--) {", After("holdfast_count_steps(L, 1);")),
    edit("ltablib.c", "pos<e; pos++) {", After("holdfast_count_steps(L, 1);")),

    // There are patterns for which a search takes years. Each loop of the matcher counts its steps.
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

    // Converting a long text to a number takes time, and one call of a function can convert thousands.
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

    // The compiler gives up after a second of processor time. No hook can interrupt it, and its time is
    // quadratic in the length of a condition and in the number of constants with the same hash.
    edit("llex.h", "} LexState;", Before("unsigned int tokens; double deadline_seconds;")),
    edit("llex.c", "#include <string.h>", After("#include <time.h>")),
    edit("llex.c", "ls->L = L;", After("ls->tokens = 0; ls->deadline_seconds = 0;")),
    edit("llex.c", "luaX_next (LexState *ls) {", After(r#"
        if (++ls->tokens % 1024 == 0) {
            struct timespec now;
            clock_gettime(CLOCK_THREAD_CPUTIME_ID, &now);
            double seconds = now.tv_sec + now.tv_nsec / 1e9;
            if (ls->deadline_seconds == 0) ls->deadline_seconds = seconds + 1;
            if (seconds > ls->deadline_seconds)
                luaX_lexerror(ls, "the text takes more than a second to compile", 0);
        }"#)),

    // Hash all characters of a string, not only 31 of them. Otherwise thousands of long strings collide, such
    // as JSON texts that differ in one number, and each new one is compared with all others: a script that
    // read 100,000 of them did not end within half a minute.
    edit("lstring.c", "(l>>5)+1", Replace("1")),
];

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
    if (strnlen(pattern, 2001) > 2000) luaL_error(L, "malformed pattern (too complex)");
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
