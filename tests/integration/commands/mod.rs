//! Commands on a running node. Most replies are compared with those of redis-server.

mod blocking;
mod conversations;
mod databases;
mod differential;
mod eviction;
mod info;
mod key_events;
mod locks;
mod needless_writes;
mod one_order;
mod own_words;
mod pubsub;
mod small_replies;
mod streams;
mod tracking;
