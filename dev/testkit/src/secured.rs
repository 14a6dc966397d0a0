//! Servers that require TLS and a password. Both accept the user `app` with [`SECURED_PASSWORD`].

use std::fs;

use crate::certificates::Certificates;
use crate::error::Error;
use crate::port::Port;
use crate::server::Account;
use crate::sql::Postgres;
use crate::zookeeper::ZooKeeper;

/// The password of the user `app` on a [`SecuredZooKeeper`] or a [`SecuredPostgres`].
pub const SECURED_PASSWORD: &str = "hunter2";

/// A ZooKeeper server that requires a SASL login, and has a TLS port that also requires a client
/// certificate. The plain port stays open for four-letter commands.
///
/// The users `app` and `other` have the same password.
#[derive(Debug)]
pub struct SecuredZooKeeper {
    /// The server, whose address is that of its plain port.
    pub server: ZooKeeper,
    /// The certificates that the server uses and trusts.
    pub certificates: Certificates,
    port: Port,
}

impl SecuredZooKeeper {
    /// Starts the server and waits until it serves clients.
    pub async fn start() -> Result<Self, Error> {
        let (certificates, port) = (Certificates::create()?, Port::claim()?);
        let bundle = certificates.server_bundle(certificates.file("zookeeper.pem").into(), None)?;
        let users = certificates.file("jaas.conf");
        let text = format!(
            "Server {{ org.apache.zookeeper.server.auth.DigestLoginModule required \
             user_app=\"{SECURED_PASSWORD}\" user_other=\"{SECURED_PASSWORD}\"; }};"
        );
        fs::write(&users, text).map_err(Error::io("writing the users of ZooKeeper"))?;
        let server = ZooKeeper::builder()
            .config_line(format!("secureClientPort={}", port.number()))
            .config_line("secureClientPortAddress=127.0.0.1")
            .config_line("serverCnxnFactory=org.apache.zookeeper.server.NettyServerCnxnFactory")
            .config_line(format!("ssl.keyStore.location={}", bundle.display()))
            .config_line(format!("ssl.trustStore.location={}", certificates.file("ca.pem")))
            .config_line("authProvider.1=org.apache.zookeeper.server.auth.SASLAuthenticationProvider")
            .config_line("sessionRequireClientSASLAuth=true")
            // Newer servers disable DIGEST-MD5 in FIPS mode, which is on by default.
            .java_option("-Dzookeeper.fips-mode=false")
            .java_option(format!("-Djava.security.auth.login.config={users}"))
            .start()
            .await?;
        if server.process_id().is_none() {
            return Err(Error::NotOurs { server: "ZooKeeper", variable: "ZKLOCK_TEST_ZOOKEEPER" });
        }
        Ok(Self { server, certificates, port })
    }

    /// Returns the TLS port.
    pub fn port(&self) -> u16 {
        self.port.number()
    }

    /// Returns a zklock address for the TLS port and `chroot`, with all options that it needs.
    pub fn url(&self, chroot: &str) -> String {
        let [ca, certificate, key] =
            ["ca.pem", "client.pem", "client.key"].map(|name| self.certificates.file(name));
        format!(
            "zk://localhost:{}{chroot}?tls_ca={ca}&tls_cert={certificate}&tls_key={key}\
             &sasl_user=app&sasl_password={SECURED_PASSWORD}",
            self.port()
        )
    }
}

/// A PostgreSQL server on which the user `app` needs TLS, a client certificate and a password. That
/// user owns the database `app`. The superuser can still connect as on any other test server.
#[derive(Debug)]
pub struct SecuredPostgres {
    /// The server.
    pub server: Postgres,
    /// The certificates that the server uses and trusts.
    pub certificates: Certificates,
    port: u16,
}

impl SecuredPostgres {
    /// Starts the server and waits until it accepts connections.
    pub async fn start() -> Result<Self, Error> {
        const RULES: &str = "host all postgres 127.0.0.1/32 trust\n\
                             hostssl all app 127.0.0.1/32 scram-sha-256 clientcert=verify-ca\n";

        let certificates = Certificates::create()?;
        let account = Account::unprivileged("postgres")?;
        let bundle =
            certificates.server_bundle(certificates.file("postgres.pem").into(), account.as_ref())?;
        let rules = certificates.file("pg_hba.conf");
        fs::write(&rules, RULES).map_err(Error::io("writing pg_hba.conf"))?;
        let server = Postgres::builder()
            .setting("ssl", "on")
            .setting("ssl_cert_file", &bundle.to_string_lossy())
            .setting("ssl_key_file", &bundle.to_string_lossy())
            .setting("ssl_ca_file", &certificates.file("ca.pem"))
            .setting("hba_file", &rules)
            .start()
            .await?;
        let port =
            server.port().ok_or(Error::NotOurs { server: "PostgreSQL", variable: "ZKLOCK_TEST_POSTGRES" })?;
        server.sql(&server.url(), &format!("CREATE ROLE app LOGIN PASSWORD '{SECURED_PASSWORD}'")).await?;
        server.sql(&server.url(), "CREATE DATABASE app OWNER app").await?;
        Ok(Self { server, certificates, port })
    }

    /// Returns an sqlx URL for the user `app`, with all options that it needs.
    pub fn url(&self) -> String {
        let [ca, certificate, key] =
            ["ca.pem", "client.pem", "client.key"].map(|name| self.certificates.file(name));
        format!(
            "postgres://app:{SECURED_PASSWORD}@localhost:{}/app?sslmode=verify-full&sslrootcert={ca}\
             &sslcert={certificate}&sslkey={key}",
            self.port
        )
    }
}
