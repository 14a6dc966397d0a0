//! Every parameter of a job must be in its path, skipped or exempt. The functions from `exempt` on are correct.
#![allow(unused_variables)]
use zklock::*;

struct Mall {
    name: String,
    locks: Locks,
}

#[zk_lock(path = "/a", once_per = "1d", timeout = "1m")]
async fn not_in_path(country: &str) -> Result<(), Error> {
    Ok(())
}

#[zk_lock(path = "/a/{shop.name}", once_per = "1d", timeout = "1m")]
async fn field(shop: &Mall) -> Result<(), Error> {
    Ok(())
}

#[zk_lock(path = LockPath::from_segments(["a", country]), once_per = "1d", timeout = "1m")]
async fn not_in_expression(country: &str, month: u32) -> Result<(), Error> {
    Ok(())
}

#[zk_lock(path = "/a", once_per = "1d", skip(pool), timeout = "1m")]
async fn unknown(pools: u32) -> Result<(), Error> {
    Ok(())
}

#[zk_lock(path = "/a", skip(pool))]
async fn no_job(pool: u32) -> Result<(), Error> {
    Ok(())
}

#[zk_lock(path = "/a", once_per = "1d", timeout = "1m", locks = shop.locks)]
async fn exempt(shop: &Mall, _: u32, #[guard] guard: &Guard) -> Result<(), Error> {
    Ok(())
}

#[zk_lock(path = "/a/{country}/{shop.name}", once_per = "1d", skip(shop), timeout = "1m")]
async fn declared(country: &str, shop: &Mall) -> Result<(), Error> {
    Ok(())
}

#[zk_lock(path = LockPath::from_segments(["a", &id.to_string()]), once_per = "1d", timeout = "1m")]
async fn in_expression(id: u32) -> Result<(), Error> {
    Ok(())
}

fn main() {}
