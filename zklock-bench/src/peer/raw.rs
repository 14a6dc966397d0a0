use zookeeper_client::{Acls, Client, CreateMode};

use super::{locker::Locker, zookeeper};

/// A baseline that creates an ephemeral sequential node and deletes it, without locking anything.
/// Every ZooKeeper lock must do at least this much, so the other contestants are compared with it.
#[derive(Clone)]
pub(super) struct Raw(Client);

impl Raw {
    pub(super) async fn connect(address: &str) -> anyhow::Result<Self> {
        Ok(Self(zookeeper::connect(address).await?))
    }
}

impl Locker for Raw {
    type Held = String;

    const MAKES_PATHS: bool = false;

    async fn prepare(&self, path: &str) -> anyhow::Result<()> {
        zookeeper::make(&self.0, path).await
    }

    async fn acquire(&self, path: &str) -> anyhow::Result<String> {
        let prefix = format!("{path}/c-");
        let options = CreateMode::EphemeralSequential.with_acls(Acls::anyone_all());
        let (_, sequence) = self.0.create(&prefix, b"", &options).await?;
        Ok(format!("{prefix}{sequence}"))
    }

    async fn release(&self, node: String) -> anyhow::Result<()> {
        Ok(self.0.delete(&node, None).await?)
    }
}
