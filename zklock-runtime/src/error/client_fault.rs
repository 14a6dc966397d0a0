//! Recognizes failures of this process or its host, for which a message must not blame the server.

use std::io;

/// A reason why no request could be sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ClientFault {
    Descriptors,
    Lookup,
    LocalAddress,
    Threads,
}

/// The system's error codes for each fault. Unix reports a failed lookup without a code.
const CODES: &[(ClientFault, &[i32])] = if cfg!(windows) {
    &[
        // `ERROR_TOO_MANY_OPEN_FILES` and `WSAEMFILE`.
        (ClientFault::Descriptors, &[4, 10024]),
        // `WSAHOST_NOT_FOUND` to `WSANO_DATA`.
        (ClientFault::Lookup, &[11001, 11002, 11003, 11004]),
        // `WSAEADDRINUSE` and `WSAENOBUFS`.
        (ClientFault::LocalAddress, &[10048, 10055]),
    ]
} else {
    &[
        // `ENFILE` and `EMFILE`.
        (ClientFault::Descriptors, &[23, 24]),
        // `EADDRNOTAVAIL`.
        (ClientFault::LocalAddress, &[if cfg!(target_os = "linux") { 99 } else { 49 }]),
    ]
};

/// The texts of the faults that have no code of their own. They come from the standard library, from
/// Tokio's panic and from zklock.
const PHRASES: [(ClientFault, &str); 3] = [
    (ClientFault::Lookup, "failed to lookup address"),
    (ClientFault::Threads, "can't spawn worker thread"),
    (ClientFault::Threads, "cannot start a thread"),
];

impl ClientFault {
    /// Returns the fault that `message` reports in the words of the standard library. This function matches
    /// on text, because a failed lookup has no `ErrorKind`, and the errors of several servers are joined.
    pub(crate) fn find(message: &str) -> Option<Self> {
        let is_named = |&code: &i32| message.contains(&io::Error::from_raw_os_error(code).to_string());
        let coded = CODES.iter().find(|(_, codes)| codes.iter().any(is_named)).map(|&(fault, _)| fault);
        coded.or_else(|| PHRASES.iter().find(|(_, phrase)| message.contains(phrase)).map(|&(fault, _)| fault))
    }

    pub(super) fn advice(self) -> &'static str {
        match self {
            Self::Descriptors => {
                "this process has run out of file descriptors, so look for a leak, or raise its limit (`ulimit -n`)"
            }
            Self::Lookup => "check the host name in the address, and the DNS settings of this host",
            // `localhost` also fails in this way if its IPv4 port is closed and IPv6 is turned off.
            Self::LocalAddress => {
                "check that this host has not used up its ports, and that the server listens on an IP version \
                 that this host has"
            }
            Self::Threads => {
                "this process cannot start more threads, so look for a leak, or raise its limit (`ulimit -u`, \
                 `pids.max` or `TasksMax`)"
            }
        }
    }
}
