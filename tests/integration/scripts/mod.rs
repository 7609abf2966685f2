//! Lua scripts and functions.

mod answers;
mod eval;
mod functions;
mod long;
mod safety;
