//! A daily job for each tenant. Call `bill_all` from the scheduler of every instance.
//!
//! Each call belongs to the period in which it is made, so the whole list must finish on the UTC day on which it began.
//! To resume the list after all instances were stopped, call `bill_all` again on that day.

use anyhow::Result;
use zklock::{Error, zk_lock};

use super::send_invoice; // your work

#[zk_lock(path = "/jobs/bill/{tenant}", once_per = "1d", timeout = "2h")]
async fn bill(tenant: u32) -> Result<()> {
    send_invoice(tenant).await
}

/// Bills the tenants in turn. An error or a panic affects only its own tenant.
pub(crate) async fn bill_all(tenants: Vec<u32>) {
    for tenant in tenants {
        match tokio::spawn(bill(tenant)).await.unwrap_or_else(|panic| Err(panic.into())) {
            Err(error) if matches!(error.downcast_ref(), Some(Error::Closed { .. })) => return,
            Err(error) => eprintln!("billing tenant {tenant} has failed: {error:#}"),
            Ok(()) => {}
        }
    }
}
