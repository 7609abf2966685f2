//! Users, TLS, secrets, and malformed input on the data port and the bus.

mod advisories;
mod audit_log;
mod bus_certificates;
mod bus_garbage;
mod bus_without_secret;
mod client_tls;
mod garbage;
mod hostile_proxy;
mod secrets;
mod users;
