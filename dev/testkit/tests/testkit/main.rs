//! Tests of the testkit itself, with real servers.

mod ensemble;
mod proxy;
mod proxy_sql;
mod proxy_zookeeper;
mod servers;
mod watchdog;
