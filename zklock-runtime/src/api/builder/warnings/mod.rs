//! Warns about settings that are accepted, but probably select other locks or weaker security than
//! the user meant.
//!
//! Such a setting is neither refused nor corrected, because it may be deliberate, and locks and job
//! records may be stored under it (G1). `server` checks the parts of a server's address, `sqlite` checks a
//! database file, and `environment` checks the variables that the drivers read. No warning quotes a credential.

#[cfg(any(feature = "postgres", feature = "mysql", feature = "redis"))]
pub(super) mod environment;
mod server;
#[cfg(feature = "sqlite")]
mod sqlite;

use std::collections::BTreeSet;

use crate::{
    observe::log,
    sync::Mutex,
    typed::{Slip, auth_name, bounded, without_secrets},
};

/// Checks a normalized address. ZooKeeper's parser explains most mistakes itself, so its addresses are
/// left to `check_zookeeper`.
pub(super) fn check_address(url: &str) {
    match url.split([':', '+']).next().unwrap_or_default() {
        #[cfg(feature = "sqlite")]
        "sqlite" => warn_about_address(url, sqlite::find_mistake(url)),
        "postgres" | "postgresql" | "mysql" | "mariadb" | "redis" | "rediss" | "valkey" | "valkeys" => {
            warn_about_address(url, server::find_mistake(url));
            #[cfg(any(feature = "postgres", feature = "mysql", feature = "redis"))]
            environment::check_certificates();
        }
        _ => {}
    }
    #[cfg(feature = "postgres")]
    if url.starts_with("postgres") {
        environment::check_postgres(Some(url));
    }
}

/// Checks a valid ZooKeeper address and its credentials. The servers accept any `digest` credentials,
/// and treat mistyped ones as another user.
pub(super) fn check_zookeeper(url: &str, auth: &[(String, Vec<u8>)]) {
    warn_about_address(url, server::find_mistake(url));
    for (_, credentials) in auth.iter().filter(|(scheme, _)| scheme == "digest") {
        let credentials = String::from_utf8_lossy(credentials);
        let (user, password) = credentials.split_once(':').unwrap_or((&credentials, ""));
        let mistake = match Slip::in_name(user).or_else(|| Slip::in_secret(password)) {
            Some(slip) => format!("have {slip}"),
            None if user.is_empty() || password.is_empty() => "lack the form USER:PASSWORD".to_owned(),
            None => continue,
        };
        warn_once(&format!(
            "the ZooKeeper credentials ({}) {mistake}, so the servers may treat this process as another user",
            auth_name()
        ));
    }
}

fn warn_about_address(url: &str, mistake: Option<String>) {
    if let Some(mistake) = mistake {
        warn_once(&format!(
            "check the address {:?}: {mistake}. If a correction moves the locks, first stop all processes \
             that use this address",
            without_secrets(url)
        ));
    }
}

/// Logs `message`, unless this process has already logged it.
pub(super) fn warn_once(message: &str) {
    // The set is process-wide, because an address is read before any `Locks` exists. The command reads
    // it with several builders, and `connect_lazy` reads it at every attempt.
    static LOGGED: Mutex<BTreeSet<String>> = Mutex::new(BTreeSet::new());
    let message = bounded(message);
    let is_new = LOGGED.lock().insert(message.clone());
    if is_new {
        log!(warn: "{message}");
    }
}
