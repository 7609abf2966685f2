//! Helpers that the tests of several packages share. This crate depends on no other crate of holdfast, so
//! each of them can use it. Modules in layer order, lowest first.

/// Fails a test on a machine that lacks something it needs.
pub mod needs;
/// Whether tests that take long run in full, and with which numbers.
pub mod long_run;
/// Waits for a condition, with one generous timeout.
pub mod wait;
/// A process that ends with its test.
pub mod child;
/// An allocator that records which blocks a test has allocated.
pub mod allocations;
/// Lists, copies and damages files.
pub mod files;
/// Bytes that earlier versions wrote, for the tests of the formats.
pub mod samples;
/// Reads and writes RESP.
pub mod frame;
/// Replies with their exact RESP types.
pub mod reply;
/// Makes the replies of different servers comparable.
pub mod normalize;
/// Starts a real redis-server to compare with.
pub mod redis;
/// Makes random commands from templates.
pub mod command_generator;
/// Templates of random commands, by data type.
pub mod templates;
/// Makes Lua scripts from random bytes.
pub mod lua_grammar;
/// The example commands of the extension types.
pub mod type_examples;
